"""The admin's Failures page."""

from django.urls import reverse

from tests.admin.conftest import checked_html

PAGE = reverse("admin:backwave_failuregroup_changelist")
VIEW = ("view_failuregroup", "view_job")


def act_on_all(client, action, **values):
    """Press the button of the first failure on the page, and confirm."""
    shown = client.get(PAGE).context["errors"][0].failures[0]
    sent = {"action": action, "everything": "1", "from_failures": "1"}
    asked = client.post(shown.jobs_url, sent)
    checked_html(asked)
    hidden = dict(asked.context["about"].hidden)
    confirmed = {"action": action, "seen": asked.context["seen"], **hidden, **values}
    return client.post(shown.jobs_url, confirmed, follow=True)
