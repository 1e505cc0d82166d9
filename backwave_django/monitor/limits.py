"""The concurrency limits, rate limits and windows of queues and limit keys.

Each limit comes with its source and its current usage.

A key is in *debt* if its jobs have spent more tokens than its rate has provided.

``core.limits`` explains buckets, kept limits and outages.
"""

from collections.abc import Iterator, Sequence
from datetime import datetime, timedelta
from typing import Final, NamedTuple

from django.db.models import Q, Value
from django.db.models.functions import StrIndex
from django.db.models.lookups import GreaterThan
from django.utils.translation import gettext as _
from django.utils.translation import ngettext

from backwave_django.conf import get_config
from backwave_django.core.errors import InvalidOption
from backwave_django.core.limits.buckets import allowed_starts, count_debt
from backwave_django.core.limits.holds import SLOW_START, Outage
from backwave_django.core.limits.keys import (
    JOINED_KEYS_RANGE,
    OPERATOR_SOURCE,
    PATTERN_SOURCE,
    UNLIMITED,
    EffectiveLimit,
    LimitOrigin,
    LimitSpec,
    LimitTable,
    is_pattern,
    job_limit_keys,
    joined_key_fragment,
    parse_queue_key,
    queue_key,
    resolve_limit,
    slot_key,
)
from backwave_django.core.limits.rates import Rate, UnreadableRate, parse_stored_rate
from backwave_django.core.limits.windows import UnreadableWindow, parse_stored_window
from backwave_django.core.strings import quote_for_shell, strip_invisible
from backwave_django.jobs.declare.registry import declared_limits
from backwave_django.models import Bucket, Job, Lease, Limit, Queue
from backwave_django.models.queue import Hold
from backwave_django.monitor.database import statement_timeout
from backwave_django.monitor.formats import format_instant, format_number
from backwave_django.monitor.keepers import list_keys_with_keepers
from backwave_django.monitor.waiting_keys import find_waiting_keys
from backwave_django.store import default_store
from backwave_django.store.claim.capacity import LimitUsage
from backwave_django.store.sql.time_limits import StatementTimeout

#: The source of a queue's limit, if it is not ``OPERATOR_SOURCE``.
SETTINGS: Final = "settings"
#: The maximum number of limits on one page.
MAX_SHOWN: Final = 200
#: The maximum number of stored rates, and of windows, that are checked for errors.
MAX_LIMITS: Final = 1_000
_HAS_MULTIPLE_LIMIT_KEYS: Final = Q(limit_key__range=JOINED_KEYS_RANGE)


class LimitView(NamedTuple):
    """The effective limit of one key, its declared limit, and its usage.

    ``next_start`` is ``None`` unless the rate is used up. ``last_hold`` is the key's latest hold,
    even if it has ended. ``may_be_reserved`` means that a claim has recently reserved the key's
    next slot, for jobs that would otherwise starve.
    """

    key: str
    effective: EffectiveLimit
    declared: LimitSpec
    running: int
    next_start: datetime | None
    last_hold: Hold | None
    may_be_reserved: bool
    clock: datetime
    #: How many jobs the rate lets start now, or ``None`` without a rate.
    allowed_starts: int | None
    #: How many tokens jobs have spent beyond the rate.
    debt: int
    #: The key's outage, if one is under way.
    outage: Outage | None = None
    #: How many jobs keep a slot, or ``None`` if the limit is not a kept one.
    kept: int | None = None

    @property
    def are_all_slots_kept(self) -> bool:
        """Whether keepers leave a new job no slot. A limit of 0 without keepers does not count."""
        return bool(self.kept) and self.number is not None and (self.kept or 0) >= self.number

    @property
    def is_held_or_reopening(self) -> bool:
        """Whether the key has a hold or an outage, which an operator can lift."""
        return self.hold is not None or self.outage is not None

    @property
    def hold(self) -> Hold | None:
        """The hold that currently keeps the key's jobs from starting, or ``None``."""
        return self.last_hold if self.last_hold and self.last_hold.until > self.clock else None

    @property
    def imminent_starts(self) -> int | None:
        """How many starts under the rate need a slot now, or ``None`` without a rate.

        A start within a minute counts, so that an autoscaler keeps a worker between two starts.
        """
        is_soon = self.next_start and self.next_start - self.clock <= timedelta(minutes=1)
        if is_soon and isinstance(self.rate, Rate):
            return 1
        return self.allowed_starts

    @property
    def number(self) -> int | None:
        """The concurrency limit that applies to the key, or ``None``."""
        return self.effective.limit.number

    @property
    def rate(self) -> Rate | UnreadableRate | None:
        """The rate limit that applies to the key, or ``None``."""
        return self.effective.limit.rate

    @property
    def is_limited(self) -> bool:
        """Whether a concurrency limit or a rate limit applies to the key."""
        return self.effective.limit != UNLIMITED


def read_limit_views(keys: Sequence[str], *, clock: datetime) -> dict[str, LimitView]:
    """Return the limit of each of ``keys``. ``clock`` is the database's time."""
    declared = declared_limits().limits
    # A kept limit counts its keepers under a second key, as if they were that key's running jobs.
    slot_keys = [slot_key(key) for key in keys if declared.is_kept(key)]
    usage = LimitUsage(default_store(), [*keys, *slot_keys])
    reserved = usage.list_reserved_keys(now=clock)
    holds = usage.get_last_holds()
    views = {}
    effective = usage.resolve_limits(declared)
    capacities = usage.build_capacities(effective, now=clock)
    for key in keys:
        capacity = capacities[key]
        slots = capacities.get(slot_key(key))
        capacity.evaluate(clock=clock)
        next_start = capacity.next_start_under_rate()
        hold = holds.get(key)
        rate = capacity.limit.rate
        starts = None if rate is None else allowed_starts(rate, capacity.bucket, now=clock)
        views[key] = LimitView(
            key=key,
            effective=effective[key],
            declared=resolve_limit(key, chosen=LimitTable(), declared=declared).limit,
            running=capacity.running,
            next_start=next_start if next_start > clock else None,
            last_hold=Hold(key=key, until=hold[0], job_id=hold[1]) if hold else None,
            may_be_reserved=key in reserved,
            allowed_starts=starts,
            debt=count_debt(rate, capacity.bucket, now=clock) if isinstance(rate, Rate) else 0,
            outage=capacity.outage,
            kept=None if slots is None else slots.running,
            clock=clock,
        )
    return views


def has_limit_key_condition(key: str) -> Q:
    """Return the condition for jobs or leases that have a limit key, alone or among several."""
    # Several keys are stored as one string, with a | on both sides of each. Unlike ``contains``,
    # StrIndex tells capital letters from small ones on SQLite.
    contains_key = GreaterThan(StrIndex("limit_key", Value(joined_key_fragment(key))), 0)
    return Q(limit_key=key) | (_HAS_MULTIPLE_LIMIT_KEYS & Q(contains_key))


def is_recent_hold_condition(clock: datetime) -> Q:
    """Return the condition for the holds that last, or whose key may still be reopening."""
    return Q(until__gt=clock - SLOW_START)


def is_in_outage_condition(clock: datetime) -> Q:
    """Return the condition for the holds whose outage is under way."""
    # A hold lasts at least as long as its outage's last hold, and only ``until`` has an index.
    return is_recent_hold_condition(clock) & Q(outage_until__gt=clock - SLOW_START)


def list_known_limits(prefix: str = "", *, clock: datetime) -> Sequence[LimitView]:
    """Return every limit whose queue, key or pattern starts with ``prefix``, at most 200.

    Held keys come first, then queues, patterns and other keys. A key is listed if it has a limit of
    its own, or if it falls under a pattern and has running jobs or keepers, or lets no job start.
    """
    keys = {
        *_list_declared_keys(prefix),
        *_list_keys_limited_by_operators(prefix),
        *_list_keys_of_running_jobs(prefix),
        *_list_held_keys(prefix, clock=clock),
    }
    if declared_limits().limits.kept:
        keys.update(list_keys_with_keepers(prefix, limit=MAX_SHOWN))
    # Only its view tells whether a key's rate is used up, so read those of all that may be.
    candidates = keys.union(_list_keys_with_used_tokens(prefix, clock=clock))
    # The view of the prefix itself shows whether a shorter pattern stops its keys.
    views = read_limit_views(sorted(candidates | ({prefix} - {""})), clock=clock)
    stopped_prefixes = {
        key.removesuffix("*")
        for key, view in views.items()
        if view.number == 0 and (is_pattern(key) or key == prefix)
    }
    # A key that a limit of 0 stops has no running jobs, so look for it among the waiting ones.
    if stopped_keys := find_waiting_keys(stopped_prefixes, count=MAX_SHOWN):
        keys.update(stopped_keys)
        views |= read_limit_views(stopped_keys, clock=clock)
    shown = []
    for view in sorted(views.values(), key=lambda view: _limit_display_order(view.key)):
        is_of_interest = view.key in keys or view.debt or view.next_start
        if view.is_held_or_reopening or (is_of_interest and view.is_limited):
            shown.append(view)
    if len(shown) > MAX_SHOWN:
        # Some will be cut off, so move the keys that let no job start to the front.
        shown.sort(
            key=lambda view: not (view.number == 0 or view.next_start or view.are_all_slots_kept)
        )
    # The sort is stable, so this moves the held keys to the front and keeps the order otherwise.
    shown.sort(key=lambda view: not view.is_held_or_reopening)
    return shown[:MAX_SHOWN]


def _list_declared_keys(prefix: str) -> list[str]:
    declared = declared_limits().limits.by_key
    # The key of a queue's limit matches by the name of that queue.
    return [key for key in declared if (parse_queue_key(key) or key).startswith(prefix)]


def _list_keys_limited_by_operators(prefix: str) -> list[str]:
    has_prefix = Q(key__startswith=prefix) | Q(key__startswith=queue_key(prefix))
    limits = Limit.objects.using(get_config().database)
    matching = limits.filter(source__in=(OPERATOR_SOURCE, PATTERN_SOURCE)).filter(has_prefix)
    return list(matching.values_list("key", flat=True)[: MAX_SHOWN + 1])


def _list_keys_of_running_jobs(prefix: str) -> list[str]:
    # A job with several limit keys stores them as one string, in which any of them may match.
    may_match = Q(limit_key__startswith=prefix) | _HAS_MULTIPLE_LIMIT_KEYS
    leases = Lease.objects.using(get_config().database).filter(may_match)
    stored = leases.order_by().values_list("limit_key", flat=True).distinct()[: MAX_SHOWN + 1]
    return [key for joined in stored for key in job_limit_keys(joined) if key.startswith(prefix)]


def _list_held_keys(prefix: str, *, clock: datetime) -> list[str]:
    holds = Hold.objects.using(get_config().database)
    active = holds.filter(
        Q(until__gt=clock) | is_in_outage_condition(clock), key__startswith=prefix
    )
    return list(active.values_list("key", flat=True)[:MAX_SHOWN])


def _list_keys_with_used_tokens(prefix: str, *, clock: datetime) -> list[str]:
    """Return the keys whose buckets will take longest to fill up again."""
    # The purge deletes full buckets, so this table has only the keys that are in use.
    buckets = Bucket.objects.using(get_config().database)
    not_full = buckets.filter(key__startswith=prefix, full_at__gt=clock)
    return list(not_full.order_by("-full_at").values_list("key", flat=True)[:MAX_SHOWN])


def normalize_entered_limit_key(text: str, *, undo: bool = False) -> str:
    """Return a limit key that a user typed, without surrounding whitespace.

    The whitespace stays if code declares that exact key, or a scheduled job has it. With ``undo``,
    it also stays if an operator has set a limit for that exact key.
    """
    alias = get_config().database
    if strip_invisible(text) == text or text in declared_limits().limits.by_key:
        return text
    if undo and Limit.objects.using(alias).filter(pk=text).exists():
        return text
    try:
        with statement_timeout():
            jobs = Job.objects.using(alias).filter(has_limit_key_condition(text), state="scheduled")
            return text if jobs.exists() else strip_invisible(text)
    except StatementTimeout:
        raise InvalidOption("key", text, "remove the surrounding whitespace") from None


def find_queues_with_limits() -> set[str]:
    """Return the queues that have any limit, or a window in the settings."""
    rows = Limit.objects.using(get_config().database).filter(pk__startswith=queue_key(""))
    operator_keys = rows.values_list("key", flat=True)[:MAX_SHOWN]
    declared = declared_limits()
    queues = {parse_queue_key(key) for key in (*operator_keys, *declared.limits.by_key)}
    return {queue for queue in (*queues, *declared.windows) if queue is not None}


def _limit_display_order(key: str) -> tuple[bool, bool, str]:
    """Return a sort key that puts queues first, then patterns, and then all other keys."""
    return parse_queue_key(key) is None, not is_pattern(key), key


def next_window_opening(window: str | None, *, now: datetime) -> datetime | None:
    """Return when a closed window opens next.

    Returns ``None`` if it is open, or if ``window`` is ``None``.
    """
    return None if window is None else parse_stored_window(window).opens_at(now)


def describe_limit_source(key: str, origin: LimitOrigin) -> str:
    """Return a sentence that says where a limit of ``key`` was set."""
    if origin.by_operator:
        if origin.key == key:
            return _("Set by an operator.")
        return _("Set by the pattern %(pattern)s.") % {"pattern": origin.key}
    if parse_queue_key(key) is not None:
        return _("Set in BACKWAVE.")
    if origin.key == key:
        return _("Set in code.")
    return _("Set in code for %(pattern)s.") % {"pattern": origin.key}


def describe_limits(view: LimitView) -> list[str]:
    """Return a key's concurrency limit and rate limit in sentences, each with its source."""
    limit, number_from, rate_from, _overridden = view.effective
    notes = []
    if number_from is not None:
        text = _("Concurrency limit: %(limit)d.") % {"limit": limit.number or 0}
        notes.append(f"{text} {_describe_origin(view.key, number_from, view.declared.number)}")
    if view.kept is not None:
        notes.append(_("Each job keeps its slot until it has finished."))
    if isinstance(limit.rate, UnreadableRate):
        notes.append(describe_invalid_rate(view.key, limit.rate))
    elif rate_from is not None:
        text = _("Rate limit: %(rate)s.") % {"rate": limit.rate}
        notes.append(f"{text} {_describe_origin(view.key, rate_from, view.declared.rate)}")
    if view.debt:
        notes.append(_describe_debt(view.debt))
    if view.is_held_or_reopening:
        notes.append(describe_hold_or_reopening(view))
    return notes


def _describe_debt(debt: int) -> str:
    text = ngettext(
        "Its jobs have run up a debt of %(count)s token.",
        "Its jobs have run up a debt of %(count)s tokens.",
        debt,
    )
    return text % {"count": format_number(debt)}


def unknown_key_warnings(view: LimitView) -> list[str]:
    """Return a warning if an operator limits a key that no job type has, as after a typo."""
    declared = declared_limits()
    key = view.key
    # There is nothing to warn of for a queue, a key without a limit, or a declared key.
    if parse_queue_key(key) or not view.is_limited or view.declared != UNLIMITED:
        return []
    if is_pattern(key):
        prefix = key[:-1]
        if any(declared_key.startswith(prefix) for declared_key in declared.limits.by_key):
            return []
    return [_("No job type has the limit key %s. Check its spelling.") % key]


def describe_limit_key_hold(hold: Hold, *, clock: datetime) -> str:
    """Return a message that says which job put a limit key on hold, and until when."""
    ends_at = format_instant(hold.until, now=clock)
    text = _("Limit key %(name)s is on hold. Job %(job)s requested that. The hold ends %(at)s.")
    return text % {"name": hold.key, "job": hold.job_id, "at": ends_at}


def describe_hold_or_reopening(view: LimitView) -> str:
    """Return a message about the hold of a key or its slow start, with any outage behind it."""
    sentences = []
    if view.hold:
        sentences.append(describe_limit_key_hold(view.hold, clock=view.clock))
    elif view.outage:
        text = _("Limit key %(name)s runs one job at a time. Full speed returns %(at)s.")
        ends_at = format_instant(view.outage.slow_until, now=view.clock)
        sentences.append(text % {"name": view.key, "at": ends_at})
    if view.outage:
        began_at = format_instant(view.outage.began_at, now=view.clock)
        sentences.append(_("An outage began %(at)s.") % {"at": began_at})
    return " ".join(sentences)


def _describe_origin(key: str, origin: LimitOrigin, declared_value: object) -> str:
    """Return the source of the effective limit, and the declared value that it overrides."""
    text = describe_limit_source(key, origin)
    if not origin.by_operator or declared_value is None:
        return text
    code_template = _("The code has %(value)s.")
    settings_template = _("BACKWAVE has %(value)s.")
    template = code_template if parse_queue_key(key) is None else settings_template
    return f"{text} {template % {'value': declared_value}}"


def describe_reached_concurrency_limit(view: LimitView) -> str:
    """Return a sentence about a concurrency limit that has been reached."""
    queue = parse_queue_key(view.key)
    params = {"name": queue or view.key, "running": view.running, "limit": view.number}
    if queue is None:
        text = _("Limit key %(name)s is at its limit: %(running)d of %(limit)d jobs are running.")
    else:
        text = _("Queue %(name)s is at its limit: %(running)d of %(limit)d jobs are running.")
    return text % params


def describe_kept_slots(view: LimitView) -> str:
    """Return a sentence about a kept limit that has been reached."""
    text = _("Limit key %(name)s is at its limit: %(kept)d of %(limit)d jobs are under way.")
    return text % {"name": view.key, "kept": view.kept, "limit": view.number}


def describe_reached_rate_limit(view: LimitView, next_start: datetime, *, clock: datetime) -> str:
    """Return a sentence or two that say why the rate lets no job start, and until when."""
    queue = parse_queue_key(view.key)
    rate = view.rate
    params = {"name": queue or view.key, "rate": rate, "at": format_instant(next_start, now=clock)}
    if isinstance(rate, UnreadableRate):
        return describe_invalid_rate(view.key, rate)
    if queue is None:
        text = _(
            "Limit key %(name)s is at its rate limit of %(rate)s. The next job can start %(at)s."
        )
    else:
        text = _("Queue %(name)s is at its rate limit of %(rate)s. The next job can start %(at)s.")
    if view.debt:
        return f"{text % params} {_describe_debt(view.debt)}"
    return text % params


def describe_blocking_key(view: LimitView) -> str | None:
    """Return why a limit key lets no job start now, or ``None`` if it does or is no such key."""
    if view.is_held_or_reopening:
        return describe_hold_or_reopening(view)
    if is_pattern(view.key) or parse_queue_key(view.key) is not None:
        return None
    if view.are_all_slots_kept:
        return describe_kept_slots(view)
    if view.number is not None and view.running >= view.number:
        return describe_reached_concurrency_limit(view)
    if view.next_start is not None:
        return describe_reached_rate_limit(view, view.next_start, clock=view.clock)
    return None


def describe_invalid_rate(key: str, rate: UnreadableRate) -> str:
    """Return a sentence about a stored rate that this code cannot read."""
    queue = parse_queue_key(key)
    params = {"name": queue or key, "rate": rate.text, "hint": rate.problem}
    if queue is None:
        text = _("No job starts under key %(name)s. The rate “%(rate)s” is not valid: %(hint)s.")
    else:
        text = _("No job starts in queue %(name)s. The rate “%(rate)s” is not valid: %(hint)s.")
    return text % params


def describe_closed_window(queue: str, window: str, opening: datetime, *, clock: datetime) -> str:
    """Return a sentence or two that say that a queue is closed, and until when."""
    parsed_window = parse_stored_window(window)
    params = {"queue": queue, "window": window, "at": format_instant(opening, now=clock)}
    if isinstance(parsed_window, UnreadableWindow):
        text = _("Queue %(queue)s is closed. The window “%(window)s” is not valid: %(hint)s.")
        return text % {**params, "hint": parsed_window.problem}
    return _("Queue %(queue)s is closed. It opens %(at)s. The window is %(window)s.") % params


def find_invalid_rates_and_windows() -> Iterator[tuple[str, str]]:
    """Find the stored rates and windows that are invalid.

    For each one, this yields a description and the command that repairs it.
    """
    alias = get_config().database
    rates = Limit.objects.using(alias).filter(
        rate__isnull=False, source__in=(OPERATOR_SOURCE, PATTERN_SOURCE)
    )
    windows = Queue.objects.using(alias).filter(window__isnull=False)
    # One query for both, because the dashboard has a query budget.
    window_rows = windows.annotate(is_rate=Value(0)).values_list("name", "window", "is_rate")
    rate_rows = rates.annotate(is_rate=Value(1)).values_list("key", "rate", "is_rate")
    rows = window_rows.union(rate_rows, all=True)[: 2 * MAX_LIMITS]
    stored_rates = [(key, text) for key, text, is_rate in rows if is_rate]
    stored_windows = [(queue, text) for queue, text, is_rate in rows if not is_rate]
    for key, text in stored_rates:
        rate = parse_stored_rate(text)
        if isinstance(rate, UnreadableRate):
            queue = parse_queue_key(key)
            if queue is None:
                target = f"--key {quote_for_shell(key)}"
            else:
                target = f"--queue {quote_for_shell(queue)}"
            yield describe_invalid_rate(key, rate), f"backwave_limit {target} --rate RATE"
    for queue, text in stored_windows:
        window = parse_stored_window(text or "")
        if isinstance(window, UnreadableWindow):
            params = {"queue": queue, "window": window.text, "hint": window.problem}
            template = _(
                "Queue %(queue)s is closed. The window “%(window)s” is not valid: %(hint)s."
            )
            yield template % params, f"backwave_window {quote_for_shell(queue)} WINDOW"
