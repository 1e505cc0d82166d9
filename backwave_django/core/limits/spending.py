"""What a call of ``ctx.spend`` does to its key's bucket.

The call usually follows a paid request, which an error would repeat. So only a mistake in the code
is refused, and no rate that an operator sets can make a call fail.
"""

from datetime import datetime

from msgspec import Struct

from backwave_django.core.bounds import MAX_RATE, MAX_RATE_PERIOD
from backwave_django.core.errors import InvalidOption
from backwave_django.core.limits import buckets
from backwave_django.core.limits.buckets import RateBucket
from backwave_django.core.limits.keys import LimitTable, resolve_limit
from backwave_django.core.limits.rates import Rate, UnreadableRate, is_strict


class Expense(Struct, frozen=True, kw_only=True, eq=False):
    """One call of ``ctx.spend``, by a job of ``queue`` whose code has the ``declared`` limits."""

    key: str
    amount: int
    queue: str
    declared: LimitTable


def apply_expense(
    expense: Expense, bucket: RateBucket | None, *, chosen: LimitTable, now: datetime
) -> RateBucket | None:
    """Return the key's new bucket, or ``None`` if there is nothing to count.

    ``chosen`` are the operators' limits. Raises ``InvalidOption``.
    """
    declared = resolve_limit(expense.key, chosen=LimitTable(), declared=expense.declared)
    effective = resolve_limit(expense.key, chosen=chosen, declared=expense.declared)
    # If the operator's rate cannot be read, the tokens are counted under the declared one.
    if isinstance(effective.limit.rate, UnreadableRate) and declared.limit.rate is not None:
        effective = declared
    rate = effective.limit.rate
    amount = expense.amount
    queue = expense.queue
    if rate is None:
        raise InvalidOption("limit", expense.key, "has no rate to spend from: give it a rate=")
    if is_strict(declared.limit.rate):
        hint = "has a strict rate, which counts only starts: spend from one that is not strict"
        raise InvalidOption("limit", expense.key, hint)
    if _is_too_slow(declared.limit.rate, amount) and _is_too_slow(rate, amount):
        hint = f"would take over {MAX_RATE_PERIOD.days} days to repay at {declared.limit.rate}"
        raise InvalidOption("amount", amount, f"{hint}: check its unit")
    if not amount or isinstance(rate, UnreadableRate):
        return None
    bucket, _ = buckets.adapt_bucket_to_rate(
        rate, bucket, now=now, by_operator=effective.is_rate_by_operator
    )
    if rate.strict:  # Ignoring the tokens would lift the budget that the operator has tightened.
        return buckets.consume_tokens(
            rate,
            bucket,
            min(amount, MAX_RATE),
            queue=queue,
            now=now,
            overridden=effective.overridden,
        )
    return buckets.spend_tokens(rate, bucket, amount, queue=queue, now=now)


def _is_too_slow(rate: Rate | UnreadableRate | None, amount: int) -> bool:
    return isinstance(rate, Rate) and amount > buckets.tokens_repaid_in(rate, MAX_RATE_PERIOD)
