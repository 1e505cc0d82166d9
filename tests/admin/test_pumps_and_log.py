"""Pumps and the audit log."""

import re
from datetime import timedelta

import pytest
from django.contrib import admin
from django.contrib.admin import AdminSite
from django.db import connection
from django.test.utils import CaptureQueriesContext
from django.urls import reverse
from django.utils import timezone

import backwave_django.admin as backwave_admin
from backwave_django.conf import get_config
from backwave_django.models import OperatorAction, Pump
from backwave_django.pumps.identity import get_process_identity
from backwave_django.pumps.plans import pump_info
from tests.admin.conftest import VIEW_PERMISSIONS, checked_html, confirm_action, flash_messages
from tests.support.factories import JobFactory, LeaseFactory, OperatorActionFactory, PumpFactory

pytestmark = pytest.mark.django_db

PUMPS = reverse("admin:backwave_pump_changelist")
LOG = reverse("admin:backwave_operatoraction_changelist")


def drain(pump):
    return reverse("admin:backwave_pump_drain", args=[pump.pk])


def test_page_shows_running_pumps_first_with_their_health(login_with):
    now = timezone.now()
    PumpFactory.create(hostname="halted-1", health="halted", problem="no such column", seen_at=now)
    PumpFactory.create(hostname="gone-1", seen_at=now - timedelta(hours=2))
    late = PumpFactory.create(hostname="late-1", seen_at=now - timedelta(seconds=50))
    live = PumpFactory.create(hostname="live-1", seen_at=now, succeeded=12345)
    for pump, count in ((late, 3), (live, 2)):
        LeaseFactory.create_batch(count, pump_id=pump.pk)
    text = checked_html(login_with("view_pump", "view_job", "view_job_sensitive").get(PUMPS))
    assert "2 pumps running" in text
    assert "5 of 40 slots in use" in text
    for words in ("no such column", "leases expire", "12,345", "halted", "gone", "late"):
        assert words in text
    assert text.index("late-1") < text.index("halted-1")
    assert text.index("live-1") < text.index("gone-1")
    assert "Shut down pump…" not in text


def test_stopped_pumps_are_folded_away(login_with):
    now = timezone.now()
    PumpFactory.create(hostname="stopped-1", seen_at=now, stopped_at=now)
    PumpFactory.create(hostname="halted-1", health="halted", seen_at=now, stopped_at=now)
    text = checked_html(login_with().get(PUMPS))
    assert text.index("halted-1") < text.index("<summary>1 stopped pump<") < text.index("stopped-1")


@pytest.mark.parametrize(
    ("retention", "shown"),
    [({}, []), ({"SUCCEEDED": 3600}, ["RETENTION = {&quot;SUCCEEDED&quot;: 1 h}"])],
)
def test_only_changed_retention_values_are_listed(login_with, settings, retention, shown):
    settings.BACKWAVE = {"RETENTION": retention}
    info = pump_info(get_config().group("default"), get_process_identity(), now=timezone.now())
    PumpFactory.create(settings=info.settings)
    assert re.findall("RETENTION[^<]*", checked_html(login_with().get(PUMPS))) == shown


def test_no_pump_says_how_to_start_one(login_with):
    assert "manage.py runpumps" in checked_html(login_with().get(PUMPS))


def test_drain_asks_then_asks_the_pump(login_with):
    pump = PumpFactory.create(seen_at=timezone.now())
    client = login_with(*VIEW_PERMISSIONS, "drain_pump")
    assert "releases the rest, without using up an attempt" in checked_html(client.get(drain(pump)))
    assert not Pump.objects.get().drain_requested
    assert "This field is required." in checked_html(confirm_action(client, drain(pump), reason=""))
    (text,) = flash_messages(confirm_action(client, drain(pump), reason="new kernel"))
    assert text.startswith(f"Asked pump {pump} to shut down.")
    assert Pump.objects.get().drain_requested
    assert OperatorAction.objects.get().reason == "new kernel"


def test_pump_that_is_gone_is_not_drained(login_with):
    pump = PumpFactory.create(seen_at=timezone.now() - timedelta(hours=1))
    client = login_with(*VIEW_PERMISSIONS, "drain_pump")
    assert flash_messages(confirm_action(client, drain(pump), reason="x")) == [
        "Nothing was changed: the pump has stopped."
    ]
    Pump.objects.all().delete()
    (text,) = flash_messages(client.get(drain(pump), follow=True))
    assert text.startswith(f"The pump {pump.pk} does not exist")


def test_user_who_may_only_view_drains_nothing(login_with):
    pump = PumpFactory.create(seen_at=timezone.now())
    client = login_with()
    assert client.get(drain(pump)).status_code == 403
    assert client.post(drain(pump), {"reason": "x"}).status_code == 403
    assert client.post(PUMPS, {}).status_code == 403
    assert not Pump.objects.get().drain_requested


def test_address_of_one_pump_leads_to_the_page_of_all(login_with):
    url = reverse("admin:backwave_pump_change", args=[PumpFactory.create().pk])
    assert login_with().get(url)["Location"] == PUMPS
    assert login_with("view_job").get(url).status_code == 403


def test_log_lists_newest_first_and_links_to_jobs(login_with):
    job = JobFactory.create()
    OperatorActionFactory.create(target=str(job.pk), reason="first")
    OperatorActionFactory.create(target="mail", target_kind="queue", reason="second")
    text = checked_html(login_with().get(LOG))
    assert text.index("second") < text.index("first")
    assert reverse("admin:backwave_job_change", args=[job.pk]) in text


def test_log_is_searched_by_target_and_read_by_key(login_with):
    OperatorActionFactory.create_batch(120)
    wanted = OperatorActionFactory.create(target="mail", target_kind="queue")
    client = login_with()
    assert client.get(LOG, {"q": "mail"}).context["cl"].result_list == [wanted]
    with CaptureQueriesContext(connection) as captured:
        client.get(LOG + client.get(LOG).context["cl"].older_link)
    statements = [each["sql"] for each in captured if "backwave_operatoraction" in each["sql"]]
    assert statements
    assert not any("OFFSET" in sql or "COUNT(" in sql for sql in statements)


def test_entry_of_the_log_opens_read_only(login_with):
    entry = OperatorActionFactory.create(reason="vendor outage")
    url = reverse("admin:backwave_operatoraction_change", args=[entry.pk])
    response = login_with().get(url)
    assert response.status_code == 200
    assert b"vendor outage" in response.content
    assert b'<input type="text" name="reason"' not in response.content


def test_log_is_append_only_even_for_superusers(admin_client):
    entry = OperatorActionFactory.create(reason="vendor outage")
    change = reverse("admin:backwave_operatoraction_change", args=[entry.pk])
    delete = reverse("admin:backwave_operatoraction_delete", args=[entry.pk])
    assert admin_client.post(change, {"reason": "no reason"}).status_code == 403
    assert admin_client.post(delete, {"post": "yes"}).status_code == 403
    assert admin_client.post(LOG, {"action": "delete_selected"}).status_code == 403
    assert OperatorAction.objects.get().reason == "vendor outage"


def test_user_is_deleted_without_a_look_at_the_tables_of_jobs(django_user_model):
    """They may be in another database."""
    user = django_user_model.objects.create_user("ops")
    entry = OperatorActionFactory.create(actor=user, actor_name="ops")
    with CaptureQueriesContext(connection) as captured:
        user.delete()
    assert not any("backwave_" in each["sql"] for each in captured)
    entry.refresh_from_db()
    assert entry.actor_name == "ops"


def test_log_without_its_permission_is_refused(login_with):
    assert login_with("view_job").get(LOG).status_code == 403


def test_pages_can_be_put_on_another_site():
    site = AdminSite(name="ops")
    backwave_admin.register(site)
    assert {model.__name__ for model in site._registry} == {
        "Dashboard",
        "FailureGroup",
        "Job",
        "JobType",
        "Limit",
        "OperatorAction",
        "Pump",
        "Queue",
        "Schedule",
        "Workflow",
    }
    for model_admin in site._registry.values():
        assert model_admin.check() == []
    assert set(site._registry) <= set(admin.site._registry)
