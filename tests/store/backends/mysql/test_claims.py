"""A busy pump claims without a survey, and still obeys operators."""

import pytest

from backwave_django.store.sql.statements import Statement
from tests.support.builders import ACTOR, SECOND, T0, claim_request, new_job

pytestmark = [pytest.mark.database("mysql"), pytest.mark.django_db(transaction=True)]

REQUEST = claim_request(limit=2)
SELECTS = Statement("SHOW SESSION STATUS LIKE 'Com_select'")


def selects_of(store, call):
    ((_, before),) = store.executor.fetch(SELECTS, {})
    call()
    ((_, after),) = store.executor.fetch(SELECTS, {})
    return int(after) - int(before)


@pytest.fixture
def busy(store):
    store.enqueue([new_job(number, priority=-(number // 10)) for number in range(1, 100)])
    assert len(store.claim(REQUEST, now=T0).jobs) == 2
    return store


def test_statements_do_not_grow_with_the_levels_while_those_are_trusted(busy):
    assert selects_of(busy, lambda: busy.claim(REQUEST, now=T0)) == 3
    assert selects_of(busy, lambda: busy.claim(REQUEST, now=T0 + SECOND)) > 3


@pytest.mark.parametrize(
    "hold_back",
    [
        lambda store: store.pause("default", until=None, actor=ACTOR, now=T0),
        lambda store: store.set_limit("queue:default", number=2, actor=ACTOR, now=T0),
        lambda store: store.set_window("default", "01:00-02:00 UTC", actor=ACTOR, now=T0),
    ],
    ids=["pause", "limit", "window"],
)
def test_operator_is_obeyed_at_the_next_claim(busy, hold_back):
    hold_back(busy)
    assert busy.claim(REQUEST, now=T0).jobs == ()
