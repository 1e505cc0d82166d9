"""``settings.BACKWAVE``: what it means, and what is said about what cannot work."""

from datetime import timedelta

import pytest
from django.test import override_settings

from backwave_django import conf
from backwave_django.checks.settings import check_configured_queues_served
from backwave_django.core.errors import ConfigurationError
from backwave_django.core.lifecycle.retention import Retention
from backwave_django.core.lifecycle.retries import Retry
from backwave_django.core.limits.keys import LimitSpec
from backwave_django.core.limits.rates import Rate
from backwave_django.core.settings.fields import get_declared_settings
from tests.support.builders import DAY, HOUR, MINUTE, SECOND, T0


def read(values):
    config, problems = conf.read(values)
    assert problems == ()
    assert config is not None
    return config


def group(**values):
    return read({"GROUPS": {"default": values}}).groups["default"]


def test_nothing_written_is_one_group_with_the_defaults():
    config = read({})
    assert list(config.groups) == ["default"]
    default = config.group("default")
    assert (default.name, default.queues, default.weights) == ("default", ("default",), None)
    assert (default.pool_size, default.pumps) == (20, 1)
    assert (default.max_claim_batch, default.max_outcome_batch) == (20, 20)
    assert (default.poll_interval, default.max_poll_interval) == (SECOND, None)
    assert (default.lease_duration, default.heartbeat_interval) == (60 * SECOND, 20 * SECOND)
    assert (default.retry, default.timeout) == (Retry(), None)
    assert (config.database, config.direct_database, config.hints) == ("default", None, True)
    assert config.retention == Retention()


def test_list_of_queues_is_strict_and_mapping_is_weighted():
    assert group(QUEUES=["b", "a"]).queues == ("b", "a")
    weighted = group(QUEUES={"imports": 6, "reports": 1})
    assert tuple(weighted.queues) == ("imports", "reports")
    assert weighted.weights == {"imports": 6, "reports": 1}


def test_durations_are_timedeltas_or_seconds():
    assert group(LEASE_DURATION=90).lease_duration == 90 * SECOND
    assert group(LEASE_DURATION=timedelta(minutes=2)).heartbeat_interval == 40 * SECOND
    assert group(POLL_INTERVAL=0.25).poll_interval == SECOND / 4


def test_texts_from_the_environment_mean_the_same_as_the_values():
    clean = {
        "TIMEOUT": None,
        "HINTS": False,
        "RETRY": {"MULTIPLIER": 1.5},
        "LIMITS": {"a": 20},
        "GROUPS": {"a": {"QUEUES": ["a", "b"], "LEASE_DURATION": 300}, "b": {"QUEUES": {"c": 2}}},
    }
    typed = {
        "DATABASE": "Default",
        "TIMEOUT": "none",
        "HINTS": "False",
        "RETRY": {"MULTIPLIER": "1.5"},
        "LIMITS": {"a\n": " 20"},
        "GROUPS": {
            "a ": {"QUEUES": "a, b", "LEASE_DURATION": "5 min"},
            "b": {"QUEUES": {" c": "2"}},
        },
    }
    assert read(typed) == read(clean)
    assert read({"HINTS": "1"}).hints is True


def test_none_means_as_derived():
    derived = {"MAX_CLAIM_BATCH": None, "MAX_OUTCOME_BATCH": None, "HEARTBEAT_INTERVAL": None}
    found = group(POOL_SIZE=7, LEASE_DURATION=9, **derived)
    assert (found.max_claim_batch, found.max_outcome_batch) == (7, 7)
    assert found.heartbeat_interval == 3 * SECOND


def test_group_takes_what_it_does_not_say_from_the_project():
    config = read(
        {
            "RETRY": {"MAX_ATTEMPTS": 3, "JITTER": 0},
            "TIMEOUT": 60,
            "GROUPS": {"default": {}, "bulk": {"RETRY": {"MAX_ATTEMPTS": 9}, "TIMEOUT": None}},
        }
    )
    default, bulk = config.groups["default"], config.groups["bulk"]
    assert (default.retry, default.timeout) == (Retry(max_attempts=3, jitter=0), MINUTE)
    assert (bulk.retry, bulk.timeout) == (Retry(max_attempts=9, jitter=0), None)


def test_retry_may_be_written_as_one_value():
    assert read({"RETRY": Retry(max_attempts=2)}).retry.max_attempts == 2


def test_retention_of_none_keeps_for_ever():
    retention = read({"RETENTION": {"SUCCEEDED": None, "DEAD_LETTERED": 3600}}).retention
    assert (retention.succeeded, retention.dead_lettered) == (None, HOUR)
    assert retention.cancelled == 7 * DAY
    assert not read({"RETENTION": None}).retention.deletes_anything


def test_group_has_a_retention_for_its_queues():
    groups = {
        "default": {},
        "bulk": {"QUEUES": ["imports"], "RETENTION": {"SUCCEEDED": HOUR}},
        "money": {"QUEUES": ["money"], "RETENTION": None},
    }
    retention = read({"RETENTION": {"CANCELLED": DAY}, "GROUPS": groups}).store_settings.retention
    assert retention.purge_cutoff("succeeded", queue="default", now=T0) == T0 - 7 * DAY
    assert retention.purge_cutoff("succeeded", queue="imports", now=T0) == T0 - HOUR
    assert retention.purge_cutoff("cancelled", queue="imports", now=T0) == T0 - DAY
    assert retention.purge_cutoff("cancelled", queue="money", now=T0) is None


def test_limits_and_windows_are_kept_by_queue_and_in_one_spelling():
    limits = {
        "mail": 20,
        "none": 0,
        "crawl": {"LIMIT": 5, "RATE": "10 / 1 seconds", "STRICT": False},
        "sms": {"RATE": "100/minute", "STRICT": False},
    }
    config = read({"LIMITS": limits, "WINDOWS": {"sms": "mon 8:00-12:00 UTC"}})
    assert config.limits == {
        "mail": LimitSpec(20),
        "none": LimitSpec(0),
        "crawl": LimitSpec(5, Rate(10, 1, "second")),
        "sms": LimitSpec(None, Rate(100, 1, "minute")),
    }
    assert config.windows == {"sms": "Mon 08:00-12:00 UTC"}


def test_config_names_every_served_queue():
    config = read({"GROUPS": {"a": {"QUEUES": ["x", "y"]}, "b": {"QUEUES": {"z": 1}}}})
    assert config.queues == {"x", "y", "z"}


def test_unknown_group_is_answered_with_the_groups_there_are():
    config = read({"GROUPS": {"a": {}, "b": {}}})
    with pytest.raises(ConfigurationError, match=r"no group 'c'.* a, b"):
        config.group("c")


@pytest.mark.parametrize(
    ("values", "check", "words"),
    [
        ([], "E001", "BACKWAVE is []. Set a dict."),
        ({"GROUP": {}}, "E001", "no setting 'GROUP'. Valid settings: ALERTS, "),
        ({"DATABASE": "queue"}, "E003", 'Set "default".'),
        ({"GROUPS": {}}, "E004", 'at least one name, such as {"default": {}}'),
        ({"GROUPS": []}, "E004", 'at least one name, such as {"default": {}}'),
        (
            {"GROUPS": {7: {}}},
            "E004",
            'A name in BACKWAVE["GROUPS"] is 7. Set a string of 1 to 100',
        ),
        ({"GROUPS": {"": {}}}, "E004", "Set a string of 1 to 100"),
        ({"GROUPS": {"a": {}, "a ": {}}}, "E004", "a dict that has each name once"),
        ({"GROUPS": {"a": []}}, "E004", '["a"] is []. Set a dict.'),
        ({"RETRY": {"JITTER": 2}}, "E017", '["JITTER"] is 2. Set a number from 0 to 1.'),
        ({"RETRY": {"INITIAL": 10, "MAXIMUM": 5}}, "E017", '["MAXIMUM"] is 5 s. Set the initial'),
        ({"RETRY": {"MAX_ATTEMPTS": 0}}, "E017", '["MAX_ATTEMPTS"] is 0. Set an integer'),
        ({"RETRY": {"MULTIPLIER": "1,5"}}, "E017", "Set a number, 1 or more."),
        ({"RETRY": {"ATTEMPTS": 3}}, "E017", "no setting 'ATTEMPTS'. Valid settings: INITIAL"),
        ({"RETRY": 3}, "E017", "Set a dict."),
        ({"RETENTION": {"FAILED": 1}}, "E020", "no setting 'FAILED'"),
        ({"RETENTION": {"EXPIRED": -1}}, "E020", "from 0 s to 3,660 days, or None"),
        ({"SERVICES": 3}, "E021", "Set a dotted path"),
        ({"MIDDLEWARE": "a.b"}, "E022", "Set a list of dotted paths"),
        ({"MIDDLEWARE": ["a.b", 7]}, "E022", "is 7. Set a dotted path"),
        ({"UNROUTABLE_GRACE": -1}, "E023", "Set a timedelta or a number of seconds, from 0 s"),
        ({"ENVIRONMENT": ""}, "E081", "a string of 1 to 100 characters"),
        ({"DIRECT_DATABASE": "direct"}, "E026", 'Set "default", or None.'),
        ({"TIMEOUT": 0}, "E018", "above 0 s, at most 3,660 days, or None"),
        ({"JOB_OPTIONS": {"a.*": 3}}, "E050", '["a.*"] is 3. Set a dict of options'),
        ({"CARRY": {"zone": "a.b"}}, "E051", "Set two dotted paths"),
        ({"CANCEL_SQL": "never"}, "E088", '["CANCEL_SQL"]'),
        ({"CONNECTIONS": "pool"}, "E019", '["CONNECTIONS"]'),
        ({"VALUE_MODULES": "openai"}, "E086", "a list of packages or modules"),
        ({"SECRET_KEYS": ["hunter2"]}, "E052", "is <not shown>. Set a list of keys"),
        ({"WORKERS_MAY_BE_ABSENT": "5m"}, "E087", '["WORKERS_MAY_BE_ABSENT"]'),
        ({"WORKERS_MAY_BE_ABSENT": ["defualt"]}, "E087", '["WORKERS_MAY_BE_ABSENT"]'),
        ({"MAX_WAIT": "soon"}, "E075", '["MAX_WAIT"]'),
        ({"MAX_WAIT": {"mail": 0}}, "E075", '["MAX_WAIT"]["mail"]'),
        ({"ALERTS": True}, "E053", 'Set "admins" or the dotted path'),
        ({"SENTRY": {"ENABLED": "maybe"}}, "E080", '["SENTRY"]["ENABLED"]'),
        ({"MASKS": {"HIDE": "iban"}}, "E085", "a list of argument names"),
        ({"MASKS": {"SHOW": ["*_key"]}}, "E085", "without wildcards"),
        ({"SENTRY": False}, "E080", '["SENTRY"]'),
        ({"MAIL": {"QUEUE": 1}}, "E054", '["QUEUE"] is 1. Set a string'),
        ({"HINTS": 1}, "E027", "Set True or False."),
        ({"SCHEDULE_OWNER": ""}, "E029", "a string of 1 to 100 characters"),
        ({"WINDOWS": "20:00-06:00 UTC"}, "E034", 'Set a dict, such as {"reports": "20:00'),
        ({"WINDOWS": {"": "20:00-06:00 UTC"}}, "E034", "a string of 1 to 100"),
        ({"WINDOWS": {"reports": "20:00-06:00"}}, "E034", "End with a time zone"),
        ({"WINDOWS": {"reports": "20-06 UTC"}}, "E034", "'20-06' is not a window: use"),
        ({"WINDOWS": {"reports": None}}, "E034", 'Use "20:00-06:00 Europe/Zurich"'),
        ({"LIMITS": 20}, "E037", 'Set a dict, such as {"mail": 20, "crawl": {"LIMIT": 5'),
        ({"LIMITS": {"q" * 101: 20}}, "E037", "a string of 1 to 100"),
        ({"LIMITS": {"mail": -1}}, "E037", '["LIMITS"]["mail"] is -1. Set an integer from 0'),
        ({"LIMITS": {"mail": 2**31}}, "E037", "0 to 2,147,483,647"),
        ({"LIMITS": {"mail": True}}, "E037", '["LIMITS"]["mail"] is True. Set an integer'),
        ({"LIMITS": {"mail": {}}}, "E037", 'a dict of "LIMIT", "RATE" or both'),
        ({"LIMITS": {"mail": {"LIMIT": 1.5}}}, "E037", '["mail"]["LIMIT"] is 1.5. Set an integer'),
        (
            {"LIMITS": {"mail": {"RATE": "fast", "STRICT": False}}},
            "E037",
            "is 'fast'. Use a count and a period",
        ),
        ({"LIMITS": {"mail": {"LIMIT": 5, "STRICT": True}}}, "E037", 'Add a "RATE"'),
        ({"LIMITS": {"mail": {"RATE": "1/s", "STRICT": 2}}}, "E037", "True or False"),
        ({"LIMITS": {"mail": {"RATE": "1/s strict", "STRICT": False}}}, "E037", "Remove it"),
        ({"LIMITS": {"mail": {"NUMBER": 5}}}, "E037", 'a dict of "LIMIT", "RATE" or both'),
    ],
)
def test_every_wrong_value_is_named_with_what_is_valid(values, check, words):
    config, (problem,) = conf.read(values)
    assert config is None
    assert problem.check == check
    assert words in f"{problem.text} {problem.hint}"


@pytest.mark.parametrize(
    ("key", "value", "check"),
    [
        ("QUEUE", ["a"], "E004"),
        ("QUEUES", [], "E006"),
        ("QUEUES", "", "E006"),
        ("QUEUES", ["a", "a"], "E006"),
        ("QUEUES", [""], "E006"),
        ("QUEUES", ["q" * 101], "E006"),
        ("QUEUES", {"a": 0}, "E006"),
        ("QUEUES", {"a": 1.5}, "E006"),
        ("ASYNC_THREADS", 0, "E005"),
        ("POOL_TYPE", "prefork", "E101"),
        ("POOL_TYPE", True, "E101"),
        ("POOL_SIZE", 0, "E007"),
        ("POOL_SIZE", True, "E007"),
        ("PUMPS", 0, "E008"),
        ("MAX_CLAIM_BATCH", 501, "E009"),
        ("MAX_OUTCOME_BATCH", 0, "E010"),
        ("POLL_INTERVAL", 0, "E011"),
        ("POLL_INTERVAL", float("nan"), "E011"),
        ("POLL_INTERVAL", "", "E011"),
        ("MAX_POLL_INTERVAL", 0.5, "E012"),
        ("MAINTENANCE_INTERVAL", timedelta(0), "E013"),
        ("LEASE_DURATION", 0.5, "E014"),
        ("LEASE_DURATION", 10**12, "E014"),
        ("HEARTBEAT_INTERVAL", 60, "E015"),
        ("SHUTDOWN_TIMEOUT", -1, "E016"),
        ("RETRY", [], "E017"),
        ("TIMEOUT", "1M", "E018"),
        ("CONNECTIONS", "pool", "E019"),
        ("RETENTION", {"OPERATOR_ACTIONS": 1}, "E020"),
    ],
)
def test_every_setting_of_a_group_has_a_check_and_is_named(key, value, check):
    _, (problem,) = conf.read({"GROUPS": {"default": {key: value}}})
    assert problem.check == check
    assert key in problem.text
    assert problem.hint.startswith(("Set ", "Use ", "Valid settings: "))


def test_all_that_is_wrong_is_told_at_once():
    groups = {"a": {"PUMPS": 0, "POOL_SIZE": 0}, "b": {"RETRY": {"JITTER": 2, "INITIAL": -1}}}
    _, problems = conf.read({"RETRY": 1, "HINTS": 1, "GROUPS": groups})
    checks = sorted(problem.check for problem in problems)
    assert checks == ["E007", "E008", "E017", "E017", "E017", "E027"]


def test_every_setting_has_a_check_of_its_own():
    checks: dict[str, set[str]] = {}
    for section in (conf.Config, conf.GroupSettings):
        for setting in get_declared_settings(section):
            checks.setdefault(setting.check, set()).add(setting.key)
    assert {check: keys for check, keys in checks.items() if len(keys) > 1 or not check} == {}


def test_get_config_names_all_that_is_wrong_and_forgets_it_when_it_is_fixed():
    with override_settings(BACKWAVE={"HINTS": 1, "DATABASE": 2}):
        with pytest.raises(ConfigurationError) as caught:
            conf.get_config()
        assert 'BACKWAVE["HINTS"] is 1' in str(caught.value)
        assert 'BACKWAVE["DATABASE"] is 2' in str(caught.value)
    assert conf.get_config().hints is True
    assert conf.get_setting_problems() == ()


def test_config_is_frozen():
    config = conf.get_config()
    with pytest.raises(AttributeError):
        config.hints = False  # type: ignore[misc]  # that it is refused is the point
    with pytest.raises(TypeError):
        config.groups["new"] = None  # type: ignore[index]  # that it is refused is the point


@pytest.mark.parametrize(
    "value", ["postgres://u:hunter2@h/d", "host=h password=hunter2", {"PASSWORD": "hunter2"}]
)
def test_password_in_a_wrong_setting_is_not_shown(value):
    _config, (problem,) = conf.read({"DIRECT_DATABASE": value})
    assert "hunter2" not in str(problem)


@pytest.mark.parametrize(
    ("key", "value"), [("LIMITS", 1), ("WINDOWS", "20:00-06:00 UTC"), ("MAX_WAIT", "5m")]
)
def test_check_names_a_setting_for_a_queue_that_nobody_serves(settings, key, value):
    groups = {"default": {"QUEUES": ["mail"]}}
    settings.BACKWAVE = {"GROUPS": groups, "MAX_WAIT": "1h", key: {"mail": value, "mails": value}}
    assert [each.msg for each in check_configured_queues_served()] == [
        f"BACKWAVE[\"{key}\"] has 'mails', but no group serves this queue."
    ]


def test_groups_inherit_the_projects_connections():
    groups = {"a": {}, "b": {"CONNECTIONS": "fresh"}}
    config, _problems = conf.read({"CONNECTIONS": "persistent", "GROUPS": groups})
    assert [group.connections for group in config.groups.values()] == ["persistent", "fresh"]
