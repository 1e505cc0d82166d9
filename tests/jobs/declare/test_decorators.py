import inspect
from datetime import timedelta
from typing import Any
from uuid import UUID

import pytest

import backwave_django as backwave
from backwave_django.core.errors import DuplicateWireName, InvalidDeclaration, InvalidOption
from backwave_django.jobs.declare.registry import registry
from backwave_django.jobs.runtime.parameters import JobParameters
from tests.support.jobs import declared


def body(order_id: int) -> int:
    """Double the order."""
    return order_id * 2


def test_the_bare_decorator_derives_the_wire_name_from_app_and_function():
    assert declared.bare.wire_name == "shop.bare"
    assert declared.bare_class.wire_name == "shop.Bare"
    assert registry.get("shop.bare") is declared.bare


def test_outside_of_installed_apps_a_name_has_to_be_given():
    def local() -> None:
        """Not at the top of its module."""

    with pytest.raises(InvalidDeclaration, match=r"is not in an installed app.*@backwave.job\("):
        backwave.job(body)
    with pytest.raises(InvalidDeclaration, match="not at the top level of its module"):
        backwave.job(local)
    with pytest.raises(InvalidDeclaration, match="not at the top level of its module"):
        backwave.job(queue="mail")(lambda: None)


def test_all_options_are_kept():
    retry = backwave.Retry(max_attempts=5)
    limit = backwave.Limit("decorators-gateway", 5)
    declared_with_all = backwave.job(
        "tests.decorators.all",
        queue="billing",
        priority=10,
        retry=retry,
        timeout=timedelta(minutes=2),
        timeout_mode="raise",
        limit=limit,
        aliases=("tests.decorators.old",),
        tags={"team": "billing"},
        version=3,
        atomic=True,
        own_process=True,
        memory_limit=64 * 2**20,
    )(body)
    assert declared_with_all.wire_name == "tests.decorators.all"
    assert declared_with_all.queue == "billing"
    assert declared_with_all.priority == 10
    assert declared_with_all.retry is retry
    assert declared_with_all.timeout == timedelta(minutes=2)
    assert declared_with_all.timeout_mode == "raise"
    assert declared_with_all.limit is limit
    assert declared_with_all.tags == {"team": "billing"}
    assert declared_with_all.version == 3
    assert declared_with_all.atomic
    assert (declared_with_all.own_process, declared_with_all.memory_limit) == (True, 64 * 2**20)
    assert declared_with_all.label == "tests.jobs.declare.test_decorators.body"
    assert not declared_with_all.is_async
    assert registry.find("tests.decorators.old") is declared_with_all


def test_job_type_has_the_name_and_docstring_of_its_function():
    double = backwave.job("tests.decorators.double")(body)
    assert (double.__name__, double.__doc__) == ("body", "Double the order.")
    assert inspect.signature(double) == inspect.signature(body)
    assert repr(double) == "<job type tests.decorators.double>"


@pytest.mark.parametrize("name", ["", "a b", "é.x", ".x", "x" * 201, "a\nb", "orders.*"])
def test_wire_names_are_plain(name):
    with pytest.raises(InvalidOption, match=r"job name=.*orders.send_receipt"):
        backwave.job(name)


@pytest.mark.parametrize(
    ("option", "value"),
    [
        ("queue", "a b"),
        ("queue", None),
        ("priority", 101),
        ("retry", 5),
        ("retry_on", "OSError"),
        ("retry_on", [OSError, 5]),
        ("give_up_on", int),
        ("retry_delay", 5),
        ("timeout", "five"),
        ("timeout", timedelta(0)),
        ("timeout_mode", "terminate"),
        ("timeout_mode", None),
        ("timeout_mode", ["raise"]),
        ("limit", 5),
        ("aliases", "orders.charge_card"),
        ("tags", {"x": None}),
        ("version", 0),
        ("version", True),
        ("atomic", 1),
        ("at_most_once", 1),
        ("own_process", "yes"),
        ("memory_limit", "512 MB"),
        ("memory_limit", 2**20),
        ("about", "shop.order:42"),
    ],
)
def test_options_that_cannot_be_are_refused_by_name(option, value):
    with pytest.raises(InvalidOption, match=option):
        backwave.job("tests.decorators.refused", **{option: value})
    assert registry.find("tests.decorators.refused") is None


def test_an_alias_is_as_plain_as_a_wire_name():
    with pytest.raises(InvalidOption, match="job name="):
        backwave.job("tests.decorators.refused", aliases=["a b"])


def test_an_option_that_does_not_exist_is_refused():
    options: dict[str, Any] = {"transactional": True}
    with pytest.raises(TypeError, match="transactional"):
        backwave.job("tests.decorators.refused", **options)


def test_an_async_job_function_cannot_be_atomic():
    async def work() -> None: ...

    with pytest.raises(
        InvalidDeclaration, match=r"work is async, so it cannot be atomic.*plain def"
    ):
        backwave.job("tests.decorators.refused", atomic=True)(work)
    assert registry.find("tests.decorators.refused") is None


def test_two_codes_cannot_share_a_wire_name():
    backwave.job("tests.decorators.taken", aliases=("tests.decorators.taken_before",))(body)

    def other() -> None:
        """Wants the same name."""

    for name in ("tests.decorators.taken", "tests.decorators.taken_before"):
        with pytest.raises(DuplicateWireName) as refusal:
            backwave.job(name)(other)
        assert "tests.jobs.declare.test_decorators.body" in str(refusal.value)
        assert "other" in str(refusal.value)


def test_a_module_that_is_loaded_again_replaces_what_it_declared():
    backwave.job("tests.decorators.again")(body)
    second = backwave.job("tests.decorators.again")(body)
    assert registry.get("tests.decorators.again") is second


def test_a_factory_that_repeats_a_wire_name_is_warned_of(caplog):
    def make(number):
        return backwave.job("tests.decorators.made")(lambda: number)

    for _ in range(2):
        backwave.job("tests.decorators.same")(body)
    make(1)
    assert caplog.messages == []
    make(2)
    assert ["tests.decorators.made again" in each for each in caplog.messages] == [True]


def generator():
    """Would run nothing."""
    yield 1


async def async_generator():
    """Would run nothing either."""
    yield 1


class NoRun:
    """No body."""


class StaticRun:
    """Nobody would pass self, but a place for it is needed."""

    @staticmethod
    def run(month):
        """No method."""


class Shop:
    """A class whose method is no job."""

    def refund(self, order_id):
        """Nobody would pass self."""


@pytest.mark.parametrize(
    ("code", "problem"),
    [
        (generator, "is a generator"),
        (async_generator, "is a generator"),
        (NoRun, r"needs a run\(self\) method"),
        (StaticRun, r"needs a run\(self\) method"),
        (Shop.refund, "is a method"),
        (Shop().refund, "cannot be a job"),
        (print, "cannot be a job"),
        (3, "cannot be a job"),
    ],
)
def test_invalid_job_function_is_refused(code, problem):
    with pytest.raises(InvalidDeclaration, match=problem):
        backwave.job("tests.decorators.refused")(code)
    assert registry.find("tests.decorators.refused") is None


def test_a_decorated_object_cannot_take_options_beside_its_job_function():
    options: dict[str, Any] = {"queue": "x"}
    with pytest.raises(InvalidDeclaration, match=r"@backwave.job\(name, option=...\)"):
        backwave.job(body, **options)


def test_one_key_has_one_number():
    backwave.job("tests.decorators.five", limit=backwave.Limit("decorators-key", 5))(body)
    with pytest.raises(InvalidDeclaration, match=r"with 5 by .* and with 6 by .*: use the same"):
        backwave.job("tests.decorators.six", limit=backwave.Limit("decorators-key", 6))(
            generator_free
        )


def generator_free() -> None:
    """Another body."""


@pytest.mark.parametrize("number", [0, -1, True, 1.0, 2**31])
def test_a_limit_is_a_whole_number_of_one_or_more(number):
    with pytest.raises(InvalidOption, match="from 1 to"):
        backwave.Limit("key", number)


@pytest.mark.parametrize("key", ["", "k" * 201, 3, None, "a\0"])
def test_a_limit_key_is_a_text(key):
    with pytest.raises(InvalidOption, match="limit="):
        backwave.Limit(key, 5)


def test_a_pattern_and_by_go_together():
    wrong: list[tuple[str, Any]] = [("tenant", str), ("tenant", "tenant_id")]
    for key, by in wrong:
        with pytest.raises(InvalidOption, match=r"end the key with \* and pass by="):
            backwave.Limit(key, 5, by=by)


def bill(order_id, *, tenant=None): ...


TENANT = JobParameters(bill, label="bill")


@pytest.mark.parametrize(
    ("value", "key"),
    [
        ("acme", "tenant:acme"),
        (7, "tenant:7"),
        (UUID(int=1), f"tenant:{UUID(int=1)}"),
        (None, None),
    ],
)
def test_by_result_replaces_the_star(value, key):
    limit = backwave.Limit("tenant:*", 5, by=lambda _order_id, *, tenant: tenant)
    assert limit.key_of(TENANT, (1,), {"tenant": value}) == key


@pytest.mark.parametrize("value", [True, 1.5, ["acme"], "a\0", "x" * 200])
def test_by_returns_a_text_a_number_or_a_uuid(value):
    limit = backwave.Limit("tenant:*", 5, by=lambda: value)
    with pytest.raises(InvalidOption, match="limit="):
        limit.key_of(TENANT, (1,), {})


def test_a_computed_key_is_no_queues():
    limit = backwave.Limit("*", 5, by=lambda key: key)
    with pytest.raises(InvalidOption, match='BACKWAVE\\["LIMITS"\\]'):
        limit.key_of(TENANT, ("queue:mail",), {})


def test_at_most_once_job_is_retried_only_for_named_exceptions():
    job_type = backwave.job("tests.decorators.pay", at_most_once=True)(body)
    assert not job_type.retries(OSError)
    named = backwave.job("tests.decorators.pay", at_most_once=True, retry_on=OSError)(body)
    assert (named.retries(OSError), named.retries(ValueError)) == (True, False)
    with pytest.raises(InvalidOption, match=r"^retry=.*pass retry_on, or remove it"):
        backwave.job("tests.decorators.pay", at_most_once=True, retry=backwave.Retry())
