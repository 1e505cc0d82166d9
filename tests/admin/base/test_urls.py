"""No address of the admin fails on what people, scanners and old bookmarks put into it."""

from datetime import UTC, datetime

import pytest
from django.contrib import admin
from django.urls import reverse

from backwave_django.admin.base.pages import ReadOnlyAdmin
from tests.support.factories import JobFactory, OperatorActionFactory, QueueFactory, ScheduleFactory

pytestmark = [pytest.mark.slow, pytest.mark.django_db]

ADMINS = [each for each in admin.site._registry.values() if isinstance(each, ReadOnlyAdmin)]
EARLIEST, LATEST = (at.replace(tzinfo=UTC) for at in (datetime.min, datetime.max))  # noqa: DTZ901
#: As they stand in an address: what no database text holds, what is no text, and mere nonsense.
HOSTILE = ["%00", "a%00b", "%ED%A0%80", "%F0%9F%98%80'", "9" * 40, "x" * 2_000, "..%2F%7B%7D"]
#: Parameters that a list knows; the others end in an answer of their own.
KNOWN = ["q", "queue", "type", "state", "after", "before", "per", "o", "p", "all"]
OTHERS = ["_to_field", "_changelist_filters", "anything"]


@pytest.fixture
def rows():
    """Rows with the most extreme values that a column takes."""
    for at in (EARLIEST, LATEST):
        JobFactory.create(due_at=at, deadline=at)
        JobFactory.create(state="succeeded", terminal_at=at)
        ScheduleFactory.create(next_at=at)
    OperatorActionFactory.create()
    QueueFactory.create(name="mail")


def statuses(client, address):
    """Return how an address answers to looking, and to a form that was never shown."""
    posted = {"seen": "0", "reason": "x", "key": "\0", "action": "cancel", "_selected_action": "\0"}
    everything = {"action": "cancel", "everything": "1", "as_of": "2027-02-31T00:00"}
    return {
        client.get(address).status_code,
        client.post(address, posted).status_code,
        client.post(address, everything).status_code,
    }


@pytest.mark.parametrize("model_admin", ADMINS, ids=lambda each: each.opts.model_name)
@pytest.mark.long
def test_any_key_in_any_address_is_answered(admin_client, rows, model_admin):
    patterns = [str(pattern.pattern) for pattern in model_admin.urls]
    assert len(patterns) > 5
    for pattern in patterns:
        for key in HOSTILE:
            address = model_admin.url("changelist") + pattern.replace("<path:object_id>", key)
            assert statuses(admin_client, address) <= {200, 301, 302, 400, 403, 404}, address


@pytest.mark.parametrize("model_admin", ADMINS, ids=lambda each: each.opts.model_name)
@pytest.mark.long
def test_any_value_of_any_parameter_is_answered(admin_client, rows, model_admin):
    for value in HOSTILE:
        together = "&".join(f"{parameter}={value}" for parameter in KNOWN)
        for query in (together, f"q={value}", *(f"{each}={value}" for each in OTHERS)):
            address = f"{model_admin.url('changelist')}?{query}"
            assert admin_client.get(address).status_code in {200, 302, 400, 404}, address


@pytest.mark.parametrize("state", ["scheduled", "succeeded"])
@pytest.mark.parametrize("at", [EARLIEST, LATEST])
def test_lists_page_across_extreme_instants(admin_client, state, at):
    column = "due_at" if state == "scheduled" else "terminal_at"
    JobFactory.create_batch(120, state=state, **{column: at})
    address, pages = f"?state={state}&per=50", 0
    while address:
        response = admin_client.get(reverse("admin:backwave_job_changelist") + address)
        address, pages = response.context["cl"].older_link, pages + 1
    assert pages == 3


def test_text_that_no_database_holds_is_not_found(admin_client):
    for address in (
        "/admin/backwave/queue/a%00b/pause/",
        "/admin/backwave/schedule/%00/change/",
        "/admin/backwave/job/?type=%00",
    ):
        assert admin_client.get(address).status_code == 404


@pytest.mark.parametrize("zone", ["Pacific/Kiritimati", "Pacific/Pago_Pago"])
def test_extreme_instants_show_in_every_time_zone(admin_client, settings, rows, zone):
    settings.TIME_ZONE = zone
    for model_admin in ADMINS:
        assert admin_client.get(model_admin.url("changelist")).status_code == 200
        for row in model_admin.model.objects.all():
            address = model_admin.url("change", row.pk)
            assert admin_client.get(address).status_code in {200, 302}, address
