"""Each bug made on purpose is noticed, and none is while there is none."""

from collections.abc import Callable
from contextlib import AbstractContextManager

import pytest

from backwave_django.store.backends import backend_for_alias
from backwave_django.store.sql.statements import Statement
from tests.release.torture.races import checks, observer_crashes
from tests.release.torture.races.mutations import (
    MUTATIONS,
    POSTGRESQL,
    POSTGRESQL_AND_SQLITE,
    Mutation,
    Replacement,
    claim_cursors_never_expire,
    limits_counted_before_they_are_locked,
    mutated,
    observers_enqueued_after_commit,
    observers_enqueued_twice,
)
from tests.support.store.clearing import clear_tables

pytestmark = pytest.mark.django_db(transaction=True)

#: Bugs that are more than other words.
CHANGED_CODE = (
    (
        limits_counted_before_they_are_locked,
        checks.limit_holds_when_another_claims_before_the_lock,
        POSTGRESQL,
    ),
    (claim_cursors_never_expire, checks.claim_cursor_expires, POSTGRESQL),
    (
        observers_enqueued_twice,
        observer_crashes.dead_letter_is_observed_once,
        POSTGRESQL_AND_SQLITE,
    ),
    (
        observers_enqueued_after_commit,
        observer_crashes.dead_letter_is_observed_once,
        POSTGRESQL_AND_SQLITE,
    ),
)


def _on(vendors: tuple[str, ...]) -> list[pytest.MarkDecorator]:
    return [] if vendors == POSTGRESQL_AND_SQLITE else [pytest.mark.database(*vendors)]


WORDS = [
    pytest.param(mutation, id=mutation.name, marks=_on(mutation.vendors)) for mutation in MUTATIONS
]
CODE = [
    pytest.param(bug, check, id=bug.__name__.replace("_", " "), marks=_on(vendors))
    for bug, check, vendors in CHANGED_CODE
]


@pytest.mark.parametrize("mutation", WORDS)
def test_mutation_of_words_is_caught(mutation: Mutation) -> None:
    mutation.check()
    clear_tables()
    with mutated(mutation.swaps) as mutant:
        with pytest.raises(AssertionError):
            mutation.check()
        assert mutant.has_matched, "the store's words have changed"


@pytest.mark.parametrize(("bug", "check"), CODE)
def test_mutation_of_code_is_caught(
    bug: Callable[[], AbstractContextManager[None]], check: checks.Check
) -> None:
    check()
    clear_tables()
    with bug(), pytest.raises(AssertionError):
        check()


def test_mutations_are_gone_afterwards() -> None:
    database = backend_for_alias("default")
    before = Statement("SELECT 1 FROM {job} WHERE 1 = %(one)s")
    healthy = before.render(database)
    with mutated((Replacement(r"1 = %\(one\)s", "2 = %(two)s"),)) as mutant:
        assert before.render(database).names == ("two",)
        assert Statement("SELECT 1 = %(one)s").render(database).names == ("two",)
        assert mutant.has_matched
    assert before.render(database) == healthy
    assert Statement("SELECT 1 = %(one)s").render(database).names == ("one",)
