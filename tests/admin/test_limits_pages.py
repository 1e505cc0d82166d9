"""Limits, rates and windows: shown with queues and keys, changed by a form that asks why."""

from datetime import timedelta

import pytest
from django.contrib.admin.utils import quote
from django.db import connection
from django.test.utils import CaptureQueriesContext
from django.urls import reverse
from django.utils import timezone

from backwave_django.models import Limit, OperatorAction, Queue
from tests.admin.conftest import VIEW_PERMISSIONS, checked_html, confirm_action, flash_messages
from tests.support.factories import BucketFactory, LeaseFactory, LimitFactory, QueueFactory

pytestmark = [pytest.mark.slow, pytest.mark.django_db]

QUEUES = reverse("admin:backwave_queue_changelist")
WINDOW = reverse("admin:backwave_queue_window", args=["mail"])
LIMITS = reverse("admin:backwave_limit_changelist")
LIMIT = reverse("admin:backwave_queue_limit", args=["mail"])
ADD = reverse("admin:backwave_limit_add")
SET_ALREADY = "Nothing was changed: this limit is already set."
OPERATOR = (*VIEW_PERMISSIONS, "view_limit", "change_queue_limit", "set_limit")


def actions():
    return list(OperatorAction.objects.order_by("id").values_list("action", "target", "after"))


def limit_of(key):
    """Return where the limit of a key, or of a queue, is set."""
    if key.startswith("queue:"):
        return reverse("admin:backwave_queue_limit", args=[quote(key.removeprefix("queue:"))])
    return reverse("admin:backwave_limit_set", args=[quote(key)])


def shut():
    """A window that opens in some hours, whenever this runs."""
    begins = timezone.now() + timedelta(hours=3)
    return f"{begins:%H}:00-{begins + timedelta(hours=1):%H}:00 UTC"


def test_queue_page_shows_limit_rate_and_window(login_with, settings):
    settings.BACKWAVE = {
        "LIMITS": {"open": {"LIMIT": 20, "RATE": "9/day", "STRICT": False}},
        "WINDOWS": {"open": "always"},
    }
    LimitFactory.create(key="queue:mail", limit=7, rate="1/minute")
    LimitFactory.create(key="queue:open", limit=2)
    QueueFactory.create(name="mail", window=shut())
    text = checked_html(login_with().get(QUEUES))
    for words in (
        "0/7",
        "1/minute",
        "Concurrency limit: 7. Set by an operator.",
        "closed",
        "Queue mail is closed. It opens in ",
        "0/2",
        "Concurrency limit: 2. Set by an operator. BACKWAVE has 20.",
        "Rate limit: 9/day. Set in BACKWAVE.",
        "Window: always.",
    ):
        assert words in text
    assert "Set limit…" not in text
    assert "Set window…" not in text, "no right, no control"


def test_one_page_has_every_limit_and_says_what_limits_are(login_with, settings):
    settings.BACKWAVE = {"LIMITS": {"mail": 20}}
    LimitFactory.create(key="zone:*", limit=None, rate="1/minute")
    LimitFactory.create(key="gateway", limit=5)
    BucketFactory.create(key="gateway")
    LeaseFactory.create(limit_key="zone:1")
    LeaseFactory.create(limit_key="gateway")
    client = login_with(*OPERATOR)
    text = checked_html(client.get(LIMITS))
    names = ("Queue mail<", ">zone:*<", ">gateway<", ">zone:1<")
    places = [text.index(words) for words in names]
    assert places == sorted(places)
    for words in (
        "across all pumps",
        "Concurrency limit: 20. Set in BACKWAVE.",
        "Rate limit: 1/minute. Set by an operator.",
        "Rate limit: 1/minute. Set by the pattern zone:*.",
        "1/5",
        limit_of("zone:*"),
        LIMIT,
    ):
        assert words in text
    found = checked_html(client.get(LIMITS, {"q": "zone"}))
    assert (">zone:1<" in found, ">gateway<" in found) == (True, False)
    assert "No limits match this prefix." in checked_html(client.get(LIMITS, {"q": "nowhere"}))


def test_page_of_limits_costs_the_same_for_any_number_of_them(login_with):
    client, counts = login_with(*OPERATOR), []
    for size in (3, 30):
        for number in range(size):
            LimitFactory.create(key=f"{size}:{number}")
        with CaptureQueriesContext(connection) as captured:
            text = checked_html(client.get(LIMITS, {"q": f"{size}:"}))
        counts.append(len(captured))
        assert text.count("Concurrency limit: 5.") == size
    assert counts[0] == counts[1]


@pytest.mark.parametrize(
    ("key", "name"),
    [("queue:mail", "queue mail"), ("gateway", "key gateway"), ("tenant:*", "key tenant:*")],
)
def test_limit_is_set_changed_and_forgotten(login_with, key, name):
    client, url = login_with(*OPERATOR), limit_of(key)
    values = {"number": "3", "rate": "10 / second", "reason": "vendor asks"}
    assert flash_messages(confirm_action(client, url, **values)) == [
        f"Changed the limit of {name}."
    ]
    row = Limit.objects.get()
    assert (row.pk, row.limit, row.rate) == (key, 3, "10/second")
    assert 'value="10/second"' in checked_html(client.get(url))
    assert flash_messages(confirm_action(client, url, **values)) == [SET_ALREADY]
    confirm_action(client, url, number="3", rate="", reason="vendor asks")
    confirm_action(client, url, number="", rate="", reason="vendor asks")
    assert not Limit.objects.exists()
    target = key.removeprefix("queue:")
    assert actions() == [
        ("set_limit", target, {"limit": 3, "rate": "10/second"}),
        ("set_limit", target, {"limit": 3, "rate": None}),
        ("set_limit", target, {"limit": None, "rate": None}),
    ]
    log = reverse("admin:backwave_operatoraction_changelist")
    assert "vendor asks" in checked_html(client.get(log, {"q": target}))


def test_new_key_gets_a_limit(login_with):
    response = confirm_action(
        login_with(*OPERATOR), ADD, key="tenant:*", rate="1/minute", reason="x"
    )
    assert flash_messages(response) == ["Set the limit of tenant:*."]
    assert Limit.objects.get().rate == "1/minute"


def test_form_shows_what_operators_chose_and_names_what_is_declared(login_with, settings):
    settings.BACKWAVE = {"LIMITS": {"mail": {"LIMIT": 20, "RATE": "9/second", "STRICT": False}}}
    LimitFactory.create(key="queue:mail", limit=3)
    client = login_with(*OPERATOR)
    text = checked_html(client.get(LIMIT))
    assert "Concurrency limit: 3. Set by an operator. BACKWAVE has 20." in text
    # Who saves the fields as they are chooses nothing new.
    assert ('value="3"' in text, 'value="9/second"' in text) == (True, False)


@pytest.mark.parametrize(
    ("rights", "may", "may_not"),
    [
        ((*VIEW_PERMISSIONS, "change_queue_limit"), "queue:mail", "gateway"),
        (("view_limit", "set_limit"), "gateway", "queue:mail"),
    ],
)
def test_permission_to_limit_queues_is_not_the_permission_to_limit_keys(
    login_with, rights, may, may_not
):
    client, values = login_with(*rights), {"number": "3", "reason": "x"}
    assert client.get(limit_of(may_not)).status_code == 403
    (text,) = flash_messages(confirm_action(client, limit_of(may), **values))
    assert text.startswith("Changed the limit of ")
    assert Limit.objects.get().pk == may


def test_window_is_set_and_forgotten(login_with):
    client = login_with(*OPERATOR)
    assert "no job in this queue starts" in checked_html(client.get(WINDOW))
    response = confirm_action(
        client, WINDOW, window="20:00-06:00 Europe/Zurich", reason="nights only"
    )
    assert flash_messages(response) == ["Changed the window of queue mail."]
    assert "20:00-06:00 Europe/Zurich" in checked_html(client.get(WINDOW))
    confirm_action(client, WINDOW, window=" ", reason="days, too")
    assert Queue.objects.get(pk="mail").window is None
    assert [action for action, _target, _after in actions()] == ["set_window", "set_window"]


@pytest.mark.parametrize(
    ("url", "values", "words"),
    [
        (LIMIT, {"number": "3"}, "This field is required."),
        (LIMIT, {"number": "-1", "reason": "x"}, "greater than or equal to 0"),
        (LIMIT, {"rate": "fast", "reason": "x"}, "se a count and a period"),
        (WINDOW, {"window": "20:00-06:00", "reason": "x"}, "nd with a time zone"),
        (ADD, {"key": "a", "rate": "1/month", "reason": "x"}, "se a count and a period"),
        (ADD, {"key": "", "number": "1", "reason": "x"}, "This field is required."),
        (ADD, {"key": "a", "reason": "x"}, "Enter a concurrency limit, a rate limit or both."),
        (ADD, {"key": "gateway", "number": "1", "reason": "x"}, "This key already has a limit."),
    ],
)
def test_invalid_values_show_the_form_again(login_with, url, values, words):
    LimitFactory.create(key="gateway", limit=5)
    assert words in checked_html(confirm_action(login_with(*OPERATOR), url, **values)).replace(
        "&quot;", '"'
    )
    assert actions() == []


@pytest.mark.parametrize("url", [LIMIT, WINDOW, ADD])
def test_user_who_may_only_view_changes_nothing(login_with, url):
    client = login_with(*VIEW_PERMISSIONS, "view_limit")
    assert client.get(url).status_code == 403
    values = {"key": "a", "number": "1", "window": "always", "reason": "x"}
    assert client.post(url, values).status_code == 403
    assert client.post(LIMITS, {}).status_code == 403
    assert actions() == []


def test_address_of_one_key_leads_to_the_list(login_with):
    LimitFactory.create(key="gateway")
    change = reverse("admin:backwave_limit_change", args=["gateway"])
    assert login_with(*OPERATOR).get(change)["Location"] == LIMITS
    assert login_with("view_job").get(change).status_code == 403


def test_permission_to_limit_keys_does_not_limit_queues(login_with):
    client, values = login_with("view_limit", "set_limit"), {"number": "1", "reason": "x"}
    url = reverse("admin:backwave_limit_set", args=[quote("queue:mail")])
    assert client.post(url, {**values, "seen": "0"}).status_code == 302
    confirm_action(client, reverse("admin:backwave_limit_add"), key="queue:mail", **values)
    assert not Limit.objects.exists()
