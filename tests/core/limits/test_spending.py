from datetime import UTC, datetime, timedelta

import pytest

from backwave_django.core.errors import InvalidOption
from backwave_django.core.limits import buckets
from backwave_django.core.limits.keys import LimitSpec, LimitTable
from backwave_django.core.limits.rates import Rate, UnreadableRate, parse_stored_rate
from backwave_django.core.limits.spending import Expense, apply_expense

T0 = datetime(2026, 11, 2, tzinfo=UTC)
RATE, STRICT = Rate.parse("60/minute"), parse_stored_rate("60/minute strict")
UNREADABLE = UnreadableRate("often", "is not a rate")


def spend(amount, *, declared=RATE, chosen=None):
    def table(rate):
        return LimitTable({"key": LimitSpec(rate=rate)} if rate else {})

    expense = Expense(key="key", amount=amount, queue="q", declared=table(declared))
    return apply_expense(expense, None, chosen=table(chosen), now=T0)


@pytest.mark.parametrize("chosen", [None, UNREADABLE])
def test_declared_rate_counts_unless_an_operator_has_set_a_readable_one(chosen):
    assert buckets.count_debt(RATE, spend(100, chosen=chosen), now=T0) == 40


def test_operators_strict_rate_counts_the_tokens_for_one_period():
    wait = buckets.next_allowed_start(STRICT, spend(1000, chosen=STRICT), now=T0) - T0
    assert timedelta(minutes=1) <= wait < timedelta(minutes=2)


def test_nothing_is_counted_without_tokens_or_a_readable_rate():
    assert spend(0) is None
    assert spend(100, declared=None, chosen=UNREADABLE) is None


@pytest.mark.parametrize(
    ("declared", "amount", "reason"),
    [(None, 1, "has no rate"), (STRICT, 1, "strict rate"), (RATE, 10**12, "check its unit")],
)
def test_mistake_in_the_code_is_refused(declared, amount, reason):
    with pytest.raises(InvalidOption, match=reason):
        spend(amount, declared=declared)
