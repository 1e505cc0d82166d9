"""What a call of ``ctx.spend`` does to the token bucket of its key's rate.

The call usually follows a paid request, which an error would repeat. So only a mistake in the code
is refused, and no rate that an operator sets can make a call fail.
"""

from datetime import datetime

from msgspec import Struct

from backwave_django.core.bounds import MAX_RATE, MAX_RATE_PERIOD
from backwave_django.core.errors import InvalidOption
from backwave_django.core.limits import buckets
from backwave_django.core.limits.buckets import RateBucket
from backwave_django.core.limits.keys import EffectiveLimit, LimitTable, resolve_limit
from backwave_django.core.limits.rates import Rate, UnreadableRate, is_strict


class Expense(Struct, frozen=True, kw_only=True, eq=False):
    """One call of ``ctx.spend``, by a job of ``queue`` whose code has the ``declared`` limits."""

    key: str
    amount: int
    queue: str
    declared: LimitTable

    @property
    def bucket_key(self) -> str:
        """The key of the bucket that counts the tokens."""
        return self.key


def apply_expense(
    expense: Expense, bucket: RateBucket | None, *, chosen: LimitTable, now: datetime
) -> RateBucket | None:
    """Return the key's new bucket, or ``None`` if there is nothing to count.

    ``chosen`` are the operators' limits. Raises ``InvalidOption``.
    """
    declared = resolve_limit(expense.key, chosen=LimitTable(), declared=expense.declared)
    effective = resolve_readable_limit(expense.key, chosen=chosen, declared=expense.declared)
    rate = effective.limit.rate
    amount = expense.amount
    queue = expense.queue
    if rate is None:
        raise InvalidOption("limit", expense.key, "has no rate to spend from: give it a rate=")
    if is_strict(declared.limit.rate):
        hint = "has a strict rate, which counts calls: use ctx.throttle(), or strict=False"
        raise InvalidOption("limit", expense.key, hint)
    if _is_too_slow(declared.limit.rate, amount) and _is_too_slow(rate, amount):
        hint = f"would take over {MAX_RATE_PERIOD.days} days to repay at {declared.limit.rate}"
        raise InvalidOption("amount", amount, f"{hint}: check its unit")
    if not amount or isinstance(rate, UnreadableRate):
        return None
    bucket, _ = buckets.adapt_bucket_to_rate(
        rate, bucket, now=now, by_operator=effective.is_rate_by_operator
    )
    # An operator has made the rate strict, so each token counts as a start. Ignoring the tokens
    # would lift the very budget that the operator meant to tighten.
    if rate.strict:
        return buckets.consume_tokens(
            rate,
            bucket,
            min(amount, MAX_RATE),
            queue=queue,
            now=now,
            overridden=effective.overridden,
        )
    return buckets.spend_tokens(rate, bucket, amount, queue=queue, now=now)


def resolve_readable_limit(key: str, *, chosen: LimitTable, declared: LimitTable) -> EffectiveLimit:
    """Return the limit of ``key``, or the declared one if an operator's rate cannot be read."""
    effective = resolve_limit(key, chosen=chosen, declared=declared)
    if isinstance(effective.limit.rate, UnreadableRate):
        in_code = resolve_limit(key, chosen=LimitTable(), declared=declared)
        if in_code.limit.rate is not None:
            return in_code
    return effective


def _is_too_slow(rate: Rate | UnreadableRate | None, amount: int) -> bool:
    return isinstance(rate, Rate) and amount > buckets.tokens_repaid_in(rate, MAX_RATE_PERIOD)
