"""The addresses and the form of the admin's schedules."""

from django.urls import reverse

ADD = reverse("admin:backwave_schedule_add")


def url(page, name):
    return reverse(f"admin:backwave_schedule_{page}", args=[name])


FORM = {
    "name": "mine",
    "wire_name": "tests.admin.cleanup",
    "arguments": '{"days": 30}',
    "cron": "0 2 * * *",
    "every": "",
    "timezone": "Europe/Zurich",
    "catch_up": "skip",
    "queue": "",
    "priority": "",
    "reason": "asked for",
}
