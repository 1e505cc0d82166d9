"""What holds for every action of the admin, whatever it does."""

from concurrent.futures import ThreadPoolExecutor
from datetime import timedelta
from threading import Barrier

import pytest
from django.contrib import admin
from django.contrib.auth.models import Permission
from django.db import connection, connections
from django.test import Client
from django.urls import reverse
from django.utils import timezone

from backwave_django.admin.base.actions import RowActionsAdmin
from backwave_django.models import Limit, OperatorAction, Queue, Schedule
from tests.admin.conftest import checked_html, confirm_action, create_row, flash_messages
from tests.support.factories import ScheduleFactory

pytestmark = pytest.mark.slow


ADMINS = [each for each in admin.site._registry.values() if isinstance(each, RowActionsAdmin)]
ACTIONS = [
    pytest.param(each, action, id=f"{each.opts.model_name}-{action.name}")
    for each in ADMINS
    for action in each.row_actions
]
PAUSE = reverse("admin:backwave_queue_pause", args=["mail"])
LIMIT = reverse("admin:backwave_queue_limit", args=["mail"])


def snapshot():
    """Return every row that an action could change."""
    tables = [each.model for each in ADMINS]
    return {model: list(model.objects.order_by("pk").values()) for model in tables}


def staff(django_user_model, name):
    user = django_user_model.objects.create_user(name, is_staff=True, is_superuser=True)
    client = Client()
    client.force_login(user)
    return client


@pytest.mark.django_db
@pytest.mark.parametrize(("model_admin", "action"), ACTIONS)
def test_only_a_confirmed_post_with_a_token_acts(django_user_model, model_admin, action):
    url = model_admin.url(action.name, create_row(model_admin.opts.model_name))
    client, before = staff(django_user_model, "ann"), snapshot()
    seen = client.get(url).context["seen"]
    everything = {"seen": seen, "reason": "x", "scope": "failed", "number": "1", "rate": ""}
    checked_html(client.get(url, everything))
    checked_html(client.post(url, {"reason": "x", "number": "1", "rate": ""}))
    strict = Client(enforce_csrf_checks=True)
    strict.cookies = client.cookies
    assert strict.post(url, everything).status_code == 403
    assert snapshot() == before
    assert not OperatorAction.objects.exists()


@pytest.mark.django_db
@pytest.mark.parametrize(("model_admin", "action"), ACTIONS)
def test_each_action_needs_its_permission_and_that_of_its_page(login_with, model_admin, action):
    model = model_admin.opts.model_name
    url = model_admin.url(action.name, create_row(model))
    ours = Permission.objects.filter(content_type__app_label="backwave")
    others = set(ours.values_list("codename", flat=True)) - {action.permission}
    assert action.permission not in {f"view_{model}", ""}
    # Django lets people look at what they may change.
    alone = [] if action.permission == f"change_{model}" else [[action.permission]]
    for permissions in (others, *alone):
        client = login_with(*permissions)
        assert client.get(url).status_code == 403
        assert client.post(url, {"seen": "0", "reason": "x"}).status_code == 403
    needed = [f"view_{model}", action.permission]
    if action.name == "correct":  # It also shows the arguments, and enqueues a job.
        assert login_with(*needed).get(url).status_code == 403
        needed += ["view_jobtype", "run_jobtype", "view_job_sensitive"]
    assert login_with(*needed).get(url).status_code == 200
    assert not OperatorAction.objects.exists()


@pytest.mark.parametrize("model_admin", ADMINS, ids=lambda each: each.opts.model_name)
def test_every_button_says_what_it_does_to_what(model_admin):
    names = [action.name for action in model_admin.row_actions]
    assert len(names) == len(set(names))
    for action in model_admin.row_actions:
        assert len(str(action.label).split()) >= 2, "a verb and a noun"
        assert str(action.effect).endswith(".")


@pytest.mark.django_db
def test_second_user_sees_who_was_faster_and_changes_nothing(django_user_model):
    ann, bob = staff(django_user_model, "ann"), staff(django_user_model, "bob")
    seen = bob.get(PAUSE).context["seen"]
    confirm_action(ann, PAUSE, length="60", reason="vendor outage")
    response = bob.post(PAUSE, {"seen": seen, "length": "", "reason": "bad data"}, follow=True)
    (text,) = flash_messages(response)
    assert text.startswith("ann got there first (pause, ")
    assert Queue.objects.get().pause_reason == "vendor outage"
    assert OperatorAction.objects.get().actor_name == "ann"


@pytest.mark.django_db
def test_action_from_before_the_page_was_opened_blocks_nothing(django_user_model):
    ann, bob = staff(django_user_model, "ann"), staff(django_user_model, "bob")
    confirm_action(ann, LIMIT, number="5", rate="", reason="x")
    confirm_action(ann, PAUSE, length="", reason="x")
    assert flash_messages(confirm_action(bob, LIMIT, number="7", rate="", reason="x")) == [
        "Changed the limit of queue mail."
    ]


@pytest.mark.django_db
def test_new_row_that_another_user_made_meanwhile_stays_as_it_is(django_user_model):
    ann, bob = staff(django_user_model, "ann"), staff(django_user_model, "bob")
    url = reverse("admin:backwave_limit_add")
    values = {"seen": bob.get(url).context["seen"], "key": "gateway", "rate": "", "reason": "x"}
    confirm_action(ann, url, key="gateway", number="5", rate="", reason="x")
    assert "This key already has a limit." in checked_html(bob.post(url, {**values, "number": "9"}))
    assert Limit.objects.get().limit == 5


@pytest.mark.django_db(transaction=True)
@pytest.mark.parametrize("kind", ["queue", "limit", "schedule"])
def test_of_two_who_confirm_at_the_same_time_one_wins(django_user_model, kind):
    name = ScheduleFactory.create(wire_name="shop.nightly").pk
    Schedule.objects.update(next_at=timezone.now() + timedelta(hours=1))
    url, values = {
        "queue": (PAUSE, {"length": ""}),
        "limit": (reverse("admin:backwave_limit_add"), {"key": "k", "number": "1", "rate": ""}),
        "schedule": (reverse("admin:backwave_schedule_run", args=[name]), {}),
    }[kind]
    people = [staff(django_user_model, name) for name in ("ann", "bob", "eve")]
    seen = [client.get(url).context["seen"] for client in people]
    together = Barrier(len(people), timeout=30)

    def send(client, seen):
        together.wait()
        try:
            sent = {"seen": seen, "reason": "x", **values}
            return client.post(url, sent).status_code
        finally:
            connections.close_all()

    with ThreadPoolExecutor(len(people)) as threads:
        codes = list(threads.map(send, people, seen))
    assert set(codes) <= {200, 302}, codes
    assert OperatorAction.objects.filter(result="done").count() == 1, connection.vendor
