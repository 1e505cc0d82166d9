"""What errors say, and what they carry for whoever catches them."""

import pytest

from backwave_django.core import errors
from backwave_django.core.contract import ClaimFailedAfterReport, ReportResult
from tests.support.builders import T0, uid

ONE, TWO = uid(1), uid(2)
SAID = [
    (errors.UnserializableValue("args[0]", "a lock"), "args[0]: a lock"),
    (
        errors.UnserializableValue("args[0]", "a lock", "pass a name"),
        "args[0]: a lock; pass a name",
    ),
    (
        errors.PayloadTooLarge("the payload", 70_000, 65_536),
        (
            "the payload is 70,000 bytes or more, over the limit of 65,536: "
            "store the data elsewhere and pass a reference to it"
        ),
    ),
    (errors.WrongArguments("shop.pack", "missing 'order'"), "job 'shop.pack': missing 'order'"),
    (
        errors.InvalidOption("priority", 900, "must be from -100 to 100"),
        "priority=900: must be from -100 to 100",
    ),
    (
        errors.DuplicateWireName("shop.pack", "shop.a", "shop.b"),
        (
            "job name 'shop.pack' is declared by shop.a and by shop.b: give one of them a "
            'different name, such as @backwave.job("app.other_name")'
        ),
    ),
    (
        errors.UnknownJobType("shop.pak"),
        (
            "no job type is registered as 'shop.pak': declare it in the jobs or tasks module of "
            "an installed app, or import its module there"
        ),
    ),
    (
        errors.UnknownJobType("shop.pak", ["shop.pack", "shop.peak"]),
        "no job type is registered as 'shop.pak'; did you mean 'shop.pack' or 'shop.peak'?",
    ),
    (
        errors.UnknownJobType("shop.new", in_pump=True),
        (
            "no job type is registered as 'shop.new': if it is new, restart the pump, or use "
            "runpumps --reload; otherwise declare it in the jobs or tasks module of an installed "
            "app, or import its module there"
        ),
    ),
    (errors.UnknownParent([ONE, TWO]), f"parent jobs do not exist: {ONE}, {TWO}"),
    (
        errors.WorkflowGone(ONE),
        f"workflow {ONE} does not exist: it was purged, rolled back or never saved",
    ),
    (errors.JobGone(ONE), f"job {ONE} does not exist: it was purged, rolled back or never saved"),
    (errors.ConfigurationError("POOL_SIZE is 0."), "POOL_SIZE is 0."),
    (errors.ConfigurationError("POOL_SIZE is 0.", "Set 1."), "POOL_SIZE is 0. Set 1."),
    (errors.UndecodablePayload("no JSON"), "no JSON"),
]


@pytest.mark.parametrize(("error", "said"), SAID, ids=[type(error).__name__ for error, _ in SAID])
def test_an_error_says_what_is_wrong_and_what_to_do(error, said):
    assert str(error) == said
    assert isinstance(error, errors.BackwaveError)


@pytest.mark.parametrize(
    ("error", "kept"),
    [
        (SAID[1][0], {"path": "args[0]", "problem": "a lock", "hint": "pass a name"}),
        (SAID[2][0], {"what": "the payload", "size": 70_000, "cap": 65_536}),
        (errors.UnknownParent([ONE, TWO]), {"missing": (ONE, TWO)}),
    ],
    ids=["value", "size", "parents"],
)
def test_an_error_carries_what_it_is_about(error, kept):
    assert {name: getattr(error, name) for name in kept} == kept


@pytest.mark.parametrize(
    ("kind", "standard"),
    [
        (errors.UnserializableValue, TypeError),
        (errors.PayloadTooLarge, ValueError),
        (errors.WrongArguments, TypeError),
        (errors.UnknownJobType, LookupError),
        (errors.JobGone, LookupError),
        (errors.WaitTimeout, TimeoutError),
    ],
)
def test_an_error_is_also_of_the_kind_that_python_would_raise(kind, standard):
    assert issubclass(kind, standard)


def test_a_turn_whose_claim_failed_keeps_what_was_reported():
    answer, fault = ReportResult(rows=(), clock=T0), errors.StoreUnavailable("connection lost")
    error = ClaimFailedAfterReport(answer, fault)
    assert (str(error), error.answer, error.fault) == ("connection lost", answer, fault)


def test_a_timeout_that_is_raised_passes_by_who_catches_exceptions():
    assert not issubclass(errors.JobTimedOut, Exception)
    assert str(errors.JobTimedOut()) == "the attempt exceeded its timeout"
