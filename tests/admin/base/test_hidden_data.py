"""Rights follow the data: what a permission protects is on no page of somebody who lacks it."""

import json
from datetime import timedelta

import pytest
from django.contrib import admin
from django.contrib.auth.models import Permission
from django.db import connection, transaction
from django.urls import reverse
from django.utils import timezone

from backwave_django.core.errors import StoreError
from backwave_django.store.sql.faults import translate_errors
from testproject.shop.models import Customer, Order
from tests.admin.conftest import checked_html
from tests.support import factories as f
from tests.tools.admin_tour.pages import list_urls, url

pytestmark = pytest.mark.django_db

#: The markers that each permission protects.
PROTECTED = {
    "view_job_sensitive": (
        *("argument", "output", "message", "traceback", "logline", "lastline", "position"),
        *("scheduleargument", "halt", "fault", "progress"),
    ),
    "view_job": ("subject", "tag", "uniquekey"),
    "view_operatoraction": ("actor", "reason", "before"),
    "view_pump": ("pumpsetting", "pumpversion", "idlehost"),
    "view_queue": ("idlequeue", "pauser", "pausereason"),
    "view_limit": ("limitkey",),
    "view_schedule": ("schedulename", "schedulefault"),
    "view_workflow": ("workflowname",),
    "view_failuregroup": ("acknowledger", "note"),
    "view_jobtype": ("idletype",),
}


def mark(name):
    return f"zq{name}qz"


def call(name):
    return json.dumps({"args": [], "kwargs": {"x": mark(name)}})


def plant():
    """Store each marker, and return the keys of the rows that have pages."""
    now = timezone.now()
    flow = f.WorkflowFactory.create(name=mark("workflowname"))
    customer = Customer.objects.create(email="a@example.com", name="A")
    order = Order.objects.create(number="1", customer=customer, placed_at=now)
    dead = f.JobFactory.create(
        state="dead_lettered", run=1, spent=1, fingerprint="ab12", failed_at=now, terminal_at=now,
        payload=call("argument"), output=json.dumps(mark("output")), about=mark("subject"),
        tags={"t": mark("tag")}, unique_key=mark("uniquekey"), workflow=flow.pk,
    )  # fmt: skip
    f.OutcomeFactory.create(
        job=dead, state="dead_lettered", message=mark("message"), traceback=mark("traceback"),
        log=mark("logline"),
    )  # fmt: skip
    f.CheckpointFactory.create(job=dead, value=json.dumps(mark("position")))
    pump = f.PumpFactory.create(
        seen_at=now, health="degraded", problem=mark("fault"), version=mark("pumpversion"),
        settings={"A": mark("pumpsetting")},
    )  # fmt: skip
    f.PumpFactory.create(
        seen_at=now, stopped_at=now, health="halted", problem=mark("halt"), group="other",
        hostname=mark("idlehost"),
    )  # fmt: skip
    lease = f.LeaseFactory.create(
        pump_id=pump.pk, log=mark("lastline"), progress_done=1, progress_message=mark("progress"),
        expires_at=now + f.MINUTE, job__about=f"shop.order:{order.pk}", job__workflow=flow.pk,
    )  # fmt: skip
    queue = f.QueueFactory.create(
        name=mark("idlequeue"), paused=True, paused_at=now, paused_by=mark("pauser"),
        pause_reason=mark("pausereason"),
    )  # fmt: skip
    limit = f.LimitFactory.create(key=mark("limitkey"), rate="unreadable")
    schedule = f.ScheduleFactory.create(
        name=mark("schedulename"), payload=call("scheduleargument"), problem=mark("schedulefault"),
        next_at=now + timedelta(hours=1),
    )  # fmt: skip
    failure = f.FailureGroupFactory.create(
        fingerprint="ab12", last_at=now, acknowledged_at=now,
        acknowledged_by=mark("acknowledger"), note=mark("note"),
    )  # fmt: skip
    f.AttemptCountFactory.create(wire_name=mark("idletype"))
    for kind, target in (("job", dead.pk), ("workflow", flow.pk), ("queue", "default")):
        entry = f.OperatorActionFactory.create(
            at=now - f.MINUTE, actor_name=mark("actor"), reason=mark("reason"), target_kind=kind,
            target=str(target), before={"a": mark("before")},
        )  # fmt: skip
    rows = {"workflow": flow, "pump": pump, "queue": queue, "limit": limit, "schedule": schedule}
    rows |= {"job": dead, "failuregroup": failure, "operatoraction": entry}
    keys = [(model, row.pk) for model, row in rows.items()]
    return [*keys, ("job", lease.job_id), ("jobtype", "shop.send_receipt")], order


def addresses(model, key):
    """Return each address that the admin has for one row, and the search for it."""
    (page,) = (each for each in admin.site._registry.values() if each.opts.model_name == model)
    names = [each.name for each in page.urls if each.name and each.pattern.converters]
    found = [url(name.removeprefix("backwave_"), key) for name in names]
    return [*found, f"{url(f'{model}_changelist')}?q={key}"]


def shown(client, pages):
    """Return the address at which each marker is shown, on the page or in a redirect."""
    found = {}
    for address in pages:
        response = client.get(address)
        assert response.status_code in {200, 302, 403}, address
        text = f"{response.content.decode()} {response.get('Location', '')}"
        names = (name for names in PROTECTED.values() for name in names)
        found |= {
            name: address for name in names if mark(name) in text and mark(name) not in address
        }
    return found


def without(login_with, permission):
    every = Permission.objects.filter(content_type__app_label="backwave")
    # In Django's admin, the permission to change a row includes viewing it.
    lacking = [permission, permission.replace("view_", "change_")]
    client = login_with(*every.exclude(codename__in=lacking).values_list("codename", flat=True))
    Permission.objects.get(codename="view_order").user_set.add(client.session["_auth_user_id"])
    return client


@pytest.fixture
def pages():
    keys, order = plant()
    return [
        reverse("admin:index"),
        reverse("admin:shop_order_change", args=[order.pk]),
        *list_urls().values(),
        *(address for model, key in keys for address in addresses(model, key)),
    ]


@pytest.mark.slow
def test_every_marker_is_shown_to_a_user_with_all_permissions(login_with, pages):
    assert set(shown(without(login_with, ""), pages)) == {
        n for ns in PROTECTED.values() for n in ns
    }


@pytest.mark.parametrize("permission", PROTECTED)
def test_no_page_shows_what_a_missing_permission_protects(login_with, pages, permission):
    found = shown(without(login_with, permission), pages)
    assert {name: found[name] for name in PROTECTED[permission] if name in found} == {}


def test_each_list_has_a_permission_with_markers():
    models = (each._meta for each in admin.site._registry if each._meta.app_label == "backwave")
    # The dashboard shows parts of the other lists, with their permissions.
    assert {f"view_{each.model_name}" for each in models} - set(PROTECTED) == {"view_dashboard"}


def test_no_response_reveals_whether_a_hidden_row_exists(login_with):
    client = login_with("view_lease")
    for model, key in plant()[0]:
        other = 999 if isinstance(key, int) else f.uuid7(10**6)
        for address in (*addresses(model, key), *addresses(model, other)):
            assert client.get(address).status_code == 403, address


def test_a_page_that_hides_problems_does_not_say_that_all_is_well(login_with):
    f.JobFactory.create()
    text = checked_html(login_with("view_job").get(list_urls()["first page"]))
    assert "1 problem is hidden from you." in text
    assert "Nothing needs your attention" not in text


@pytest.mark.database("postgresql")
def test_an_error_of_the_store_does_not_quote_the_refused_row():
    f.JobFactory.create(payload=call("argument"))
    with (
        pytest.raises(StoreError, match="violates") as refusal,
        transaction.atomic(),
        connection.cursor() as cursor,
    ):
        translate_errors(cursor.execute)("UPDATE backwave_job SET queue = NULL")
    assert mark("argument") in str(refusal.value.__cause__)
    assert mark("argument") not in str(refusal.value)


@pytest.mark.parametrize(("lacking", "is_shown"), [("", True), ("view_queue", False)])
def test_pages_of_jobs_name_who_paused_their_queue_only_with_its_permission(
    login_with, lacking, is_shown
):
    _keys, order = plant()
    waiting = f.JobFactory.create(queue=mark("idlequeue"), about=f"shop.order:{order.pk}")
    dead = f.JobFactory.create(queue=mark("idlequeue"), state="dead_lettered")
    client = without(login_with, lacking)
    for address in (
        url("job_change", waiting.pk),
        url("job_requeue", dead.pk),
        reverse("admin:shop_order_change", args=[order.pk]),
    ):
        text = client.get(address).text
        assert "is paused." in text, address
        assert (mark("pauser") in text, mark("pausereason") in text) == (is_shown, is_shown)
