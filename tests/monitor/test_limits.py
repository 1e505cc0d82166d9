"""Limits, rates and windows as a person sees them: what holds, who set it, and until when."""

from datetime import timedelta

import pytest

import backwave_django as backwave
from backwave_django import monitor
from backwave_django.core.limits.keys import LimitSpec
from backwave_django.models import Limit
from backwave_django.monitor.next_due import find_next_due_time
from tests.support.factories import (
    MINUTE,
    SECOND,
    T0,
    BucketFactory,
    JobFactory,
    LeaseFactory,
    LimitFactory,
    PumpFactory,
    QueueFactory,
)

pytestmark = pytest.mark.django_db


@backwave.job("monitor.scan", limit=backwave.Limit("scanned:*", 3, by=lambda host: host))
def scan(host: str) -> None: ...


@pytest.fixture(autouse=True)
def live_pump():
    PumpFactory.create()


def reasons(job):
    return [(reason.code, reason.text) for reason in monitor.explain_job_state(job, clock=T0)]


def soon_closed():
    """A window that is shut at T0 and opens two hours later."""
    opens = T0 + 120 * MINUTE
    return f"{opens:%H:%M}-{opens + 60 * MINUTE:%H:%M} UTC"


def test_job_of_a_closed_queue_says_when_it_opens(settings):
    window = soon_closed()
    settings.BACKWAVE = {"WINDOWS": {"default": window, "mail": window}}
    QueueFactory.create(name="default", window="always")
    assert reasons(JobFactory.create())[0][0] == "claimable"
    PumpFactory.create(queues=["mail"])
    ((code, text),) = reasons(JobFactory.create(queue="mail"))
    assert code == "window"
    assert text.startswith("Queue mail is closed. It opens in 2 h (")
    assert text.endswith(f"). The window is {window}. Set in BACKWAVE.")


def test_window_that_cannot_be_read_is_named_wherever_users_look():
    QueueFactory.create(name="default", window="00:00-00:01 Nowhere/Else")
    ((code, text),) = reasons(JobFactory.create())
    assert code == "window"
    assert "The window “00:00-00:01 Nowhere/Else” is not valid: " in text
    view = monitor.read_queue_view("default", clock=T0)
    assert (view.window, view.opens_at) == ("00:00-00:01 Nowhere/Else", T0 + MINUTE)
    (alert,) = [found for found in monitor.compute_alerts(clock=T0) if found.code == "unreadable"]
    assert text.startswith(alert.text)
    assert "backwave_window default WINDOW" in alert.remedy


@pytest.mark.parametrize(
    ("key", "name", "option"),
    [
        ("queue:default", "in queue default", "--queue default"),
        ("a", "under key a", "--key a"),
    ],
)
def test_rate_that_cannot_be_read_is_named_wherever_users_look(key, name, option):
    LimitFactory.create(key=key, limit=None, rate="10/month")
    ((code, text),) = reasons(JobFactory.create(limit_key="a"))
    assert code == "rate"
    assert text.startswith(f"No job starts {name}. The rate “10/month” is not valid: ")
    (alert,) = [found for found in monitor.compute_alerts(clock=T0) if found.code == "unreadable"]
    assert text.startswith(alert.text)
    assert f"backwave_limit {option} --rate RATE" in alert.remedy
    assert "10/month" in monitor.describe_limits(monitor.read_limit_views([key], clock=T0)[key])[0]


def test_job_under_a_used_up_rate_says_when_the_next_may_start():
    LimitFactory.create(key="queue:default", limit=None, rate="2/minute")
    BucketFactory.create(key="queue:default", full_at=T0 + 50 * SECOND)
    ((code, text),) = reasons(JobFactory.create())
    assert code == "rate"
    assert text.startswith(
        "Queue default is at its rate limit of 2/minute. The next job can start in 20 s ("
    )
    view = monitor.read_queue_view("default", clock=T0)
    assert view.next_start_at == T0 + 20 * SECOND
    assert monitor.read_queue_view("default", clock=T0 + 20 * SECOND).next_start_at is None


def test_limit_and_rate_of_a_queue_say_whether_settings_or_an_operator_set_them(settings):
    settings.BACKWAVE = {"LIMITS": {"default": {"LIMIT": 9, "RATE": "1/minute", "STRICT": False}}}
    LimitFactory.create(key="queue:default", limit=1)
    BucketFactory.create(key="queue:default", full_at=T0 + MINUTE)
    holder = LeaseFactory.create().job_id
    job = JobFactory.create()
    limit, (code, text) = reasons(job)
    full = f"Queue default is at its limit: 1 of 1 jobs are running. Held by {holder}."
    assert limit == ("limit", f"{full} Set by an operator.")
    assert code == "rate"
    assert text.startswith("Queue default is at its rate limit of 1/minute.")
    assert text.endswith(" Set in BACKWAVE.")
    settings.BACKWAVE = {"LIMITS": {"default": 1}}
    Limit.objects.update(limit=None, rate="2/minute")
    limit, (_, text) = reasons(job)
    assert limit == ("limit", f"{full} Set in BACKWAVE.")
    assert text.startswith("Queue default is at its rate limit of 2/minute.")
    assert text.endswith(" Set by an operator.")


def test_view_of_a_queue_has_what_holds_and_who_set_it(settings):
    settings.BACKWAVE = {
        "LIMITS": {"a": {"LIMIT": 9, "RATE": "2/minute", "STRICT": False}, "b": 4},
        "WINDOWS": {"b": "always"},
    }
    LimitFactory.create(key="queue:a", limit=0)
    LimitFactory.create(key="queue:b", limit=None, rate="9/hour")
    BucketFactory.create(key="queue:a", full_at=T0 + MINUTE)
    views = {name: monitor.read_queue_view(name, clock=T0) for name in ("a", "b", "c")}
    shown = {name: (view.limit.number, str(view.limit.rate)) for name, view in views.items()}
    assert shown == {"a": (0, "2/minute"), "b": (4, "9/hour"), "c": (None, "None")}
    assert {name: view.setting_sources for name, view in views.items()} == {
        "a": {"limit": "operator", "rate": "settings"},
        "b": {"limit": "settings", "rate": "operator", "window": "settings"},
        "c": {},
    }
    assert views["a"].next_start_at == T0 + MINUTE / 2
    assert monitor.describe_limits(views["a"].limit) == [
        "Concurrency limit: 0. Set by an operator. BACKWAVE has 9.",
        "Rate limit: 2/minute. Set in BACKWAVE.",
    ]


def test_job_under_a_pattern_names_it_and_who_holds_the_limit():
    LimitFactory.create(key="tenant:*", limit=1, rate="1/minute")
    BucketFactory.create(key="tenant:a", full_at=T0 + MINUTE)
    holder = LeaseFactory.create(limit_key="tenant:a").job
    job = JobFactory.create(limit_key="tenant:a")
    pattern = " Set by the pattern tenant:*."
    limit, rate = reasons(job)
    full = "Limit key tenant:a is at its limit: 1 of 1 jobs are running."
    assert limit == ("limit", f"{full} Held by {holder.pk}.{pattern}")
    assert rate[0] == "rate"
    assert rate[1].startswith("Limit key tenant:a is at its rate limit of 1/minute.")
    assert rate[1].endswith(pattern)
    assert reasons(JobFactory.create(limit_key="other"))[0][0] == "claimable"


def test_job_under_a_pattern_in_code_says_so():
    for _ in range(3):
        LeaseFactory.create(limit_key="scanned:a")
    ((code, text),) = reasons(JobFactory.create(limit_key="scanned:a"))
    assert (code, text.endswith(" Set in code for scanned:*.")) == ("limit", True)
    LimitFactory.create(key="scanned:a", limit=2)
    (note,) = monitor.describe_limits(
        monitor.read_limit_views(["scanned:a"], clock=T0)["scanned:a"]
    )
    assert note == "Concurrency limit: 2. Set by an operator. The code has 3."


def test_limits_are_seen_with_their_use():
    LimitFactory.create(key="a", limit=3, rate="1/minute")
    LimitFactory.create(key="b*", limit=1)
    BucketFactory.create(key="a", full_at=T0 + MINUTE)
    LeaseFactory.create(limit_key="a")
    views = monitor.read_limit_views(["a", "b1", "c", "queue:default"], clock=T0)
    shown = {key: (view.number, view.running, view.next_start) for key, view in views.items()}
    assert shown == {
        "a": (3, 1, T0 + MINUTE),
        "b1": (1, 0, None),
        "c": (None, 0, None),
        "queue:default": (None, 1, None),
    }


def test_known_limits_are_queues_patterns_and_keys_from_everywhere(settings):
    settings.BACKWAVE = {"LIMITS": {"mail": 4, "scans": 1}}
    LimitFactory.create(key="queue:bulk", limit=2)
    LimitFactory.create(key="gateway", limit=5)
    LeaseFactory.create(limit_key="scanned:host")
    LeaseFactory.create(limit_key="unlimited")
    views = {view.key: view.effective.limit for view in monitor.list_known_limits(clock=T0)}
    expected = {
        "queue:bulk": LimitSpec(2),
        "queue:mail": LimitSpec(4),
        "queue:scans": LimitSpec(1),
        "scanned:*": LimitSpec(3),
        "gateway": LimitSpec(5),
        "scanned:host": LimitSpec(3),
    }
    assert {key: views[key] for key in expected} == expected
    assert [key for key in views if key in expected] == list(expected)
    assert "unlimited" not in views
    found = [view.key for view in monitor.list_known_limits("sca", clock=T0)]
    assert found == ["queue:scans", "scanned:*", "scanned:host"]


def test_next_instant_is_an_opening_or_a_start_only_where_a_job_waits_for_it(settings):
    settings.BACKWAVE = {"LIMITS": {"slow": {"RATE": "1/minute", "STRICT": False}}}
    QueueFactory.create(name="mail", window=soon_closed())
    LimitFactory.create(key="a", limit=None, rate="1/second")
    BucketFactory.create(key="queue:slow", full_at=T0 + 2 * MINUTE)
    BucketFactory.create(key="a", full_at=T0 + SECOND)
    instants = []
    for options in ({"queue": "mail"}, {"queue": "slow"}, {"limit_key": "a"}, {"limit_key": "b"}):
        instants.append(find_next_due_time(after=T0, using="default"))
        JobFactory.create(**options)
    instants.append(find_next_due_time(after=T0, using="default"))
    clamped = T0 + MINUTE + SECOND
    assert instants == [None, T0 + 120 * MINUTE, clamped, T0 + SECOND, T0 + SECOND]
    assert clamped - T0 == timedelta(seconds=61)
