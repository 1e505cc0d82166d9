"""The concurrency limits, rate limits and windows of queues and keys, with sources and usage."""

from collections import Counter
from collections.abc import Collection, Iterator, Mapping, Sequence
from datetime import datetime
from typing import Final, NamedTuple
from uuid import UUID

from django.db.models import Count, Q, Value
from django.db.models.functions import StrIndex
from django.db.models.lookups import GreaterThan
from django.utils.translation import gettext as _

from backwave_django.conf import get_config
from backwave_django.core.errors import InvalidOption
from backwave_django.core.limits.buckets import Bucket, decode_starts
from backwave_django.core.limits.capacity import Capacity
from backwave_django.core.limits.keys import (
    JOINED_RANGE,
    OLD_PUMPS_PATTERN,
    OPERATOR,
    PATTERN,
    UNLIMITED,
    Cap,
    EffectiveLimit,
    Limits,
    Origin,
    escape_key,
    is_pattern,
    keys_of,
    own_keys,
    queue_key,
    queue_of,
    resolve_limit,
)
from backwave_django.core.limits.rates import UnreadableRate, is_strict, stored_rate
from backwave_django.core.limits.windows import UnreadableWindow, stored_window
from backwave_django.core.texts import shell_word, trim
from backwave_django.jobs.declare.registry import declared_limits
from backwave_django.models import Job, Lease, Limit, Queue
from backwave_django.models.queue import Hold
from backwave_django.monitor.database import statement_timeout
from backwave_django.monitor.formats import format_instant
from backwave_django.store import default_store
from backwave_django.store.sql.statements import Statement
from backwave_django.store.sql.time_limits import StatementTimeout

#: The source of a queue's limit, if it is not ``OPERATOR``.
SETTINGS: Final = "settings"
#: The maximum number of limits on one page.
MAX_SHOWN: Final = 200
#: The maximum number of stored rates, and of windows, that are checked for errors.
MAX_LIMITS: Final = 1_000
_JOINED: Final = Q(limit_key__range=JOINED_RANGE)


class _Row(NamedTuple):
    """A result row with a limit key's hold, limit, rate usage or reservation, as ``kind`` says."""

    kind: str
    key: str
    number: int | None
    rate: str | None
    at: datetime | None
    job_id: UUID | None
    taken_at: datetime | None
    starts: str | None


# One statement for all, because pages have a budget. Patterns are few, and read with the keys.
_ROWS: Final = Statement(
    """
SELECT 'hold' AS kind, h.key, NULL AS number, NULL AS rate, h.until AS at, h.job_id,
  h.until AS taken_at, NULL AS starts
FROM {hold} h WHERE h.key {any:keys}
UNION ALL SELECT 'limit', c.key, c."limit", c.rate, NULL, NULL, NULL, NULL FROM {limit} c
WHERE c.key {any:keys} AND c.source = 'operator'
UNION ALL SELECT 'limit', c.key, c."limit", c.rate, NULL, NULL, NULL, NULL FROM {limit} c
WHERE c.source = 'pattern'
UNION ALL SELECT 'bucket', b.key, NULL, b.rate, b.full_at, NULL, b.taken_at, b.starts
FROM {bucket} b WHERE b.key {any:keys}
UNION ALL SELECT 'reservation', r.key, NULL, NULL, r.until, NULL, NULL, NULL FROM {reservation} r
WHERE r.key {any:keys}
""",
    _Row,
)


class LimitView(NamedTuple):
    """The effective limit of one key, its declared limit, and its usage.

    ``next_start`` is ``None`` unless the rate is used up. ``last_hold`` is the key's latest hold,
    even if it has ended.
    """

    key: str
    holding: EffectiveLimit
    declared: Cap
    running: int
    next_start: datetime | None
    last_hold: Hold | None
    may_be_reserved: bool
    clock: datetime

    @property
    def hold(self) -> Hold | None:
        """The hold that currently keeps the key's jobs from starting, or ``None``."""
        return self.last_hold if self.last_hold and self.last_hold.until > self.clock else None

    @property
    def cap(self) -> Cap:
        """The concurrency limit and the rate limit that apply to the key."""
        return self.holding.cap


def limit_views(
    keys: Sequence[str],
    *,
    clock: datetime,
    job_types: Mapping[str, str] | None = None,
    running: Mapping[str, int] | None = None,
) -> dict[str, LimitView]:
    """Return the limit of each of ``keys``. ``clock`` is the database's time.

    To save queries, pass the type of a waiting job for each key as ``job_types``, and each key's
    number of running jobs as ``running``.
    """
    declared = declared_limits()
    names = _job_types_of(keys) if job_types is None else job_types
    known = declared.limits_of(
        {k: name for k, name in names.items() if name in declared.by_job_type}
    )
    rows = default_store().executor.fetch(_ROWS, {"keys": list(keys)})
    chosen = Limits({r.key: Cap(r.number, stored_rate(r.rate)) for r in rows if r.kind == "limit"})
    held = {key: resolve_limit(key, chosen=chosen, declared=known) for key in keys}
    running = _count_running(keys) if running is None else running
    ahead = {(row.kind, row.key): row.at for row in rows if row.at and row.at > clock}
    holds = {r.key: Hold(key=r.key, until=r.at, job_id=r.job_id) for r in rows if r.job_id and r.at}
    buckets = {
        row.key: Bucket(row.at, row.rate, row.taken_at, starts=decode_starts(row.starts))
        for row in rows
        if row.kind == "bucket" and row.at
    }
    views = {}
    for key, found in held.items():
        capacity = Capacity(found.cap, clock, bucket=buckets.get(key))
        capacity.evaluate(clock=clock)
        at = capacity.opens_at()
        views[key] = LimitView(
            key=key,
            holding=found,
            declared=resolve_limit(key, chosen=Limits(), declared=known).cap,
            running=running.get(key, 0),
            next_start=at if at > clock else None,
            last_hold=holds.get(key),
            may_be_reserved=("reservation", key) in ahead,
            clock=clock,
        )
    return views


def has_key(key: str) -> Q:
    """Return the condition for jobs or leases that have a limit key, alone or among several."""
    # Unlike ``contains``, this tells capital letters from small ones on SQLite.
    among = GreaterThan(StrIndex("limit_key", Value(f"|{escape_key(key)}|")), 0)
    return Q(limit_key=key) | (_JOINED & Q(among))


def _job_types_of(keys: Sequence[str]) -> dict[str, str]:
    """Map each key to a waiting job's type, if that type has a limit of the deprecated form."""
    config, names, found = get_config(), declared_limits().by_job_type, {}
    waiting = Job.objects.using(config.database).filter(state="scheduled", queue__in=config.queues)
    for key in keys if names else ():
        first = waiting.filter(limit_key=key).values_list("wire_name", flat=True)[:1]
        if first and first[0] in names:
            found[key] = first[0]
    return found


def known_limits(beginning: str = "", *, clock: datetime) -> Sequence[LimitView]:
    """Return every limit whose queue, key or pattern starts with ``beginning``, at most 200.

    Held keys come first, then queues, patterns and other keys. A key is listed if it has a limit of
    its own, or if it falls under a pattern and has running jobs.
    """
    alias = get_config().database
    chosen = Limit.objects.using(alias).filter(source__in=(OPERATOR, PATTERN))
    running = Lease.objects.using(alias).filter(Q(limit_key__startswith=beginning) | _JOINED)
    stored = running.order_by().values_list("limit_key", flat=True).distinct()[: MAX_SHOWN + 1]
    held = Hold.objects.using(alias).filter(until__gt=clock, key__startswith=beginning)
    starts = Q(key__startswith=beginning) | Q(key__startswith=queue_key(beginning))
    declared = declared_limits().limits.caps
    found = {
        *(key for key in declared if (queue_of(key) or key).startswith(beginning)),
        *chosen.filter(starts).values_list("key", flat=True)[: MAX_SHOWN + 1],
        *(key for each in stored for key in own_keys(each) if key.startswith(beginning)),
        *held.values_list("key", flat=True)[:MAX_SHOWN],
    } - {OLD_PUMPS_PATTERN}
    views = limit_views(sorted(found, key=_sort_key), clock=clock).values()
    shown = (view for view in views if view.cap != UNLIMITED or view.hold)
    return sorted(shown, key=lambda view: view.hold is None)[:MAX_SHOWN]


def read_limit_key(text: str, *, undo: bool = False) -> str:
    """Return a typed limit key without the blanks around it, unless they belong to the key.

    The blanks stay if code declares that exact key, or a scheduled job has it. With ``undo``, they
    also stay if an operator has set a limit for that exact key.
    """
    alias = get_config().database
    if trim(text) == text or text in declared_limits().limits.caps:
        return text
    if undo and Limit.objects.using(alias).filter(pk=text).exists():
        return text
    try:
        with statement_timeout():
            jobs = Job.objects.using(alias).filter(has_key(text), state="scheduled")
            return text if jobs.exists() else trim(text)
    except StatementTimeout:
        raise InvalidOption("key", text, "remove the blanks around it") from None


def find_strict_key() -> str | None:
    """Return one key or pattern that has a strict rate, declared or an operator's, or ``None``."""
    declared = declared_limits()
    for key, cap in (*declared.limits.caps.items(), *declared.by_job_type.items()):
        if is_strict(cap.rate):
            return key
    rows = Limit.objects.using(get_config().database).filter(source__in=(OPERATOR, PATTERN))
    return rows.filter(rate__endswith=" strict").values_list("key", flat=True).first()


def limited_queues() -> set[str]:
    """Return the queues that have any limit, or a window in the settings."""
    rows = Limit.objects.using(get_config().database).filter(pk__startswith=queue_key(""))
    chosen = rows.values_list("key", flat=True)[:MAX_SHOWN]
    known = declared_limits()
    named = {queue_of(key) for key in (*chosen, *known.limits.caps)}
    return {queue for queue in (*named, *known.windows) if queue is not None}


def _sort_key(key: str) -> tuple[bool, bool, str]:
    return queue_of(key) is None, not is_pattern(key), key


def _count_running(keys: Collection[str]) -> Mapping[str, int]:
    leases = Lease.objects.using(get_config().database).order_by()
    queues = [queue for key in keys if (queue := queue_of(key)) is not None]
    held = leases.filter(Q(queue__in=queues) | Q(limit_key__in=keys) | _JOINED)
    found: Counter[str] = Counter()
    for queue, limit_key, count in held.values_list("queue", "limit_key").annotate(Count("pk")):
        found.update(dict.fromkeys(keys_of(queue, limit_key), count))
    return found


def opens_at(window: str | None, *, now: datetime) -> datetime | None:
    """Return when a closed window opens next; ``None`` if it is open or ``window`` is ``None``."""
    return None if window is None else stored_window(window).opens_at(now)


def set_by(key: str, origin: Origin) -> str:
    """Return a sentence that says where a limit of ``key`` was set."""
    if origin.by_operator:
        if origin.key == key:
            return _("Set by an operator.")
        return _("Set by the pattern %(pattern)s.") % {"pattern": origin.key}
    if queue_of(key) is not None:
        return _("Set in BACKWAVE.")
    if origin.key == key:
        return _("Set in code.")
    return _("Set in code for %(pattern)s.") % {"pattern": origin.key}


def limit_notes(view: LimitView) -> list[str]:
    """Return a key's concurrency limit and rate limit in sentences, each with its source."""
    cap, number_from, rate_from = view.holding
    notes = []
    if number_from is not None:
        text = _("Concurrency limit: %(limit)d.") % {"limit": cap.number or 0}
        notes.append(f"{text} {_describe_origin(view.key, number_from, view.declared.number)}")
    if isinstance(cap.rate, UnreadableRate):
        notes.append(unreadable_rate_text(view.key, cap.rate))
    elif rate_from is not None:
        text = _("Rate limit: %(rate)s.") % {"rate": cap.rate}
        notes.append(f"{text} {_describe_origin(view.key, rate_from, view.declared.rate)}")
    return [*notes, hold_text(view.hold, clock=view.clock)] if view.hold else notes


def unknown_key_notes(view: LimitView) -> list[str]:
    """Return a warning if an operator limits a key that no job type has, as after a typo."""
    declared, key = declared_limits(), view.key
    if queue_of(key) or view.cap == UNLIMITED or view.declared != UNLIMITED or declared.by_job_type:
        return []
    is_used = is_pattern(key) and any(each.startswith(key[:-1]) for each in declared.limits.caps)
    return [] if is_used else [_("No job type has the limit key %s. Check its spelling.") % key]


def hold_text(hold: Hold, *, clock: datetime) -> str:
    """Return a message that says which job put a limit key on hold, and until when."""
    at = format_instant(hold.until, now=clock)
    text = _("Limit key %(name)s is on hold. Job %(job)s requested that. The hold ends %(at)s.")
    return text % {"name": hold.key, "job": hold.job_id, "at": at}


def _describe_origin(key: str, origin: Origin, declared_value: object) -> str:
    """Return the source of the effective limit, and the declared value that it overrides."""
    text = set_by(key, origin)
    if not origin.by_operator or declared_value is None:
        return text
    of_code, of_settings = _("The code has %(value)s."), _("BACKWAVE has %(value)s.")
    other = of_code if queue_of(key) is None else of_settings
    return f"{text} {other % {'value': declared_value}}"


def full_text(view: LimitView) -> str:
    """Return a sentence about a concurrency limit that has been reached."""
    queue = queue_of(view.key)
    words = {"name": queue or view.key, "running": view.running, "limit": view.cap.number}
    if queue is None:
        text = _("Limit key %(name)s is at its limit: %(running)d of %(limit)d jobs are running.")
    else:
        text = _("Queue %(name)s is at its limit: %(running)d of %(limit)d jobs are running.")
    return text % words


def rate_text(view: LimitView, next_start: datetime, *, clock: datetime) -> str:
    """Return a sentence or two that say why the rate lets no job start, and until when."""
    queue, rate = queue_of(view.key), view.cap.rate
    words = {"name": queue or view.key, "rate": rate, "at": format_instant(next_start, now=clock)}
    if isinstance(rate, UnreadableRate):
        return unreadable_rate_text(view.key, rate)
    if queue is None:
        text = _(
            "Limit key %(name)s is at its rate limit of %(rate)s. The next job can start %(at)s."
        )
    else:
        text = _("Queue %(name)s is at its rate limit of %(rate)s. The next job can start %(at)s.")
    return text % words


def unreadable_rate_text(key: str, rate: UnreadableRate) -> str:
    """Return a sentence about a stored rate that this code cannot read."""
    queue = queue_of(key)
    words = {"name": queue or key, "rate": rate.text, "hint": rate.problem}
    if queue is None:
        text = _("No job starts under key %(name)s. The rate “%(rate)s” is not valid: %(hint)s.")
    else:
        text = _("No job starts in queue %(name)s. The rate “%(rate)s” is not valid: %(hint)s.")
    return text % words


def closed_text(queue: str, window: str, opening: datetime, *, clock: datetime) -> str:
    """Return a sentence or two that say that a queue is closed, and until when."""
    found = stored_window(window)
    words = {"queue": queue, "window": window, "at": format_instant(opening, now=clock)}
    if isinstance(found, UnreadableWindow):
        text = _("Queue %(queue)s is closed. The window “%(window)s” is not valid: %(hint)s.")
        return text % {**words, "hint": found.problem}
    return _("Queue %(queue)s is closed. It opens %(at)s. The window is %(window)s.") % words


def unreadable() -> Iterator[tuple[str, str]]:
    """Yield a description and a repair command for each stored rate or window that is invalid."""
    alias = get_config().database
    rates = Limit.objects.using(alias).filter(rate__isnull=False, source__in=(OPERATOR, PATTERN))
    windows = Queue.objects.using(alias).filter(window__isnull=False)
    # One query for both, because the first page has a budget.
    both = windows.annotate(is_rate=Value(0)).values_list("name", "window", "is_rate")
    rows = both.union(
        rates.annotate(is_rate=Value(1)).values_list("key", "rate", "is_rate"), all=True
    )
    rows = rows[: 2 * MAX_LIMITS]
    for key, text in (row[:2] for row in rows if row[2]):
        rate = stored_rate(text)
        if isinstance(rate, UnreadableRate):
            queue = queue_of(key)
            target = f"--key {shell_word(key)}" if queue is None else f"--queue {shell_word(queue)}"
            yield unreadable_rate_text(key, rate), f"backwave_limit {target} --rate RATE"
    for queue, text in (row[:2] for row in rows if not row[2]):
        window = stored_window(text or "")
        if isinstance(window, UnreadableWindow):
            words = {"queue": queue, "window": window.text, "hint": window.problem}
            found = _("Queue %(queue)s is closed. The window “%(window)s” is not valid: %(hint)s.")
            yield found % words, f"backwave_window {shell_word(queue)} WINDOW"
