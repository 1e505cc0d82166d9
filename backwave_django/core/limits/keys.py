"""Limits: how many jobs run at the same time, and how many start in a period.

Each limit belongs to a key. The key of a queue is ``queue:NAME``. Any other key is a limit key,
which job types give to their jobs. A limit key that ends with ``*`` is a pattern: each limit key
that starts this way has the pattern's limits for itself, so 100 tenants under a limit of 2 can run
200 jobs.

Operators choose limits, which the database keeps. Code and settings declare limits, which each pump
has in memory. The number and the rate are looked up separately. Each comes from the first of these
that gives one: the operators' limit for the key, their longest pattern, the declared limit for the
key, the longest declared pattern. Declared limits have no rows, because enqueues would have to
write those rows, and web requests could then deadlock.

A rate is strict if any rate that it overrides is, so that nobody breaks a quota by accident.
"""

from collections.abc import Iterator, Mapping, Sequence
from functools import cached_property, lru_cache
from itertools import pairwise
from typing import Final, NamedTuple, Self, TypedDict
from urllib.parse import unquote
from zlib import crc32

import msgspec
from msgspec import Struct
from msgspec.structs import replace

from backwave_django.core.bounds import MAX_CONCURRENCY_LIMIT
from backwave_django.core.errors import InvalidOption
from backwave_django.core.limits.rates import Rate, UnreadableRate, is_strict

_QUEUE_KEY_PREFIX: Final = "queue:"
#: The limit key of jobs that have a share and no limit. It looks like a queue's, so that no limit
#: applies to it. It also keeps these jobs apart from plain jobs, whose claims never meet them.
NO_LIMIT_KEY: Final = _QUEUE_KEY_PREFIX

_JOINED_KEYS_PREFIX: Final = "backwave.keys|"
#: In each collation, all joined keys lie between these two strings.
JOINED_KEYS_RANGE: Final = ("backwave.keys", "backwave.keyt")

#: In a joined key, this follows each key whose slot the job requests. No escaped key looks like it.
_SLOT_REQUEST: Final = "%slot"
_SLOT_KEY_PREFIX: Final = "backwave.slot|"

#: The scope of a row: one key, or all keys that match a pattern.
OPERATOR_SOURCE: Final = "operator"
PATTERN_SOURCE: Final = "pattern"


class StoredLimitKey(NamedTuple):
    """A job's limit keys, parsed from the one string in its ``limit_key`` column.

    A single key is stored as it is. Several are stored *joined*, and so is one whose slot the job
    requests: ``backwave.keys|CHECKSUM|stripe|exports:7|%slot|``. With one column for all keys,
    schedules, workflows, leases and indexes need nothing more for several keys. The price is that
    the keys must be short, and that counting one reads all running jobs with several.

    - ``checksum`` stands for the first keys, and makes jobs that have the same ones sort together.
    - ``requested_slots`` are those of the ``keys`` in which the job has yet to get its slot of a
      kept limit; see ``kept``.
    """

    keys: tuple[str, ...]
    checksum: str
    requested_slots: tuple[str, ...] = ()

    @classmethod
    def from_keys(cls, keys: Sequence[str], *, common: int = 1) -> Self:
        """Combine distinct keys, so that the stored form sorts by the first ``common`` of them."""
        checksum = crc32("\0".join(keys[:common]).encode())
        return cls(tuple(keys), f"{checksum:010}")

    def encode(self) -> str:
        """Return the stored form."""
        if len(self.keys) == 1 and not self.requested_slots and not is_joined_key(self.keys[0]):
            return self.keys[0]
        fields = [self.checksum]
        for key in self.keys:
            fields.append(_escape_key(key))
            if key in self.requested_slots:
                fields.append(_SLOT_REQUEST)
        return f"{_JOINED_KEYS_PREFIX}{'|'.join(fields)}|"

    @classmethod
    @lru_cache(maxsize=4_096)
    def decode(cls, text: str) -> Self:
        """Parse a stored key."""
        if not is_joined_key(text):
            return cls.from_keys([text])
        checksum, _, rest = text.removeprefix(_JOINED_KEYS_PREFIX).partition("|")
        *fields, _after_last_separator = rest.split("|")
        keys = tuple(unquote(field) for field in fields if field != _SLOT_REQUEST)
        requested = tuple(unquote(key) for key, after in pairwise(fields) if after == _SLOT_REQUEST)
        return cls(keys, checksum, requested)


class LimitSpec(NamedTuple):
    """A limit without its key: how many jobs may run (``number``), and at what rate they start.

    ``None`` means no limit. Pickles contain this class's name.
    """

    number: int | None = None
    rate: Rate | UnreadableRate | None = None


UNLIMITED: Final = LimitSpec()


class LimitChange(TypedDict, total=False):
    """An operator's change to a limit. Missing values stay as they are.

    So a new ``rate`` that replaces a strict one is strict too, unless ``strict`` is false.
    """

    number: int | None
    rate: Rate | str | None
    strict: bool


def apply_limit_change(before: LimitSpec, change: LimitChange) -> LimitSpec:
    """Return an operator's limit after ``change``. Raises ``InvalidOption``."""
    number = validate_concurrency_limit(change.get("number", before.number))
    new_rate = change.get("rate", before.rate)
    strict = change.get("strict")
    if new_rate is None or isinstance(new_rate, UnreadableRate):
        if strict is not None:
            raise InvalidOption("strict", strict, "applies only to a rate: set a rate too")
        return LimitSpec(number, new_rate)
    rate = Rate.parse(str(new_rate), strict=is_strict(before.rate) if strict is None else strict)
    # A rate's text can say that it is strict. ``strict=False`` contradicts only a new rate.
    if strict is False and rate.strict and "rate" in change:
        raise InvalidOption("strict", strict, f'contradicts the rate "{rate}"')
    return LimitSpec(number, replace(rate, strict=False) if strict is False else rate)


class LimitOrigin(Struct, frozen=True):
    """The key or pattern from which a concurrency or rate limit comes, and who set it."""

    key: str
    by_operator: bool


class EffectiveLimit(NamedTuple):
    """The concurrency and rate limits that apply to a key, and where each one was set.

    If the rate overrides any strict rates, ``overridden`` is the one with the longest period.
    """

    limit: LimitSpec
    number_from: LimitOrigin | None
    rate_from: LimitOrigin | None
    overridden: Rate | None = None

    @property
    def is_rate_by_operator(self) -> bool:
        """Whether the rate is an operator's, and so the same for all pumps."""
        return self.rate_from is not None and self.rate_from.by_operator


class LimitTable(Struct, frozen=True, dict=True):
    """The limits that either operators or the code give to keys and patterns."""

    by_key: Mapping[str, LimitSpec] = {}
    #: The keys and patterns that the code declares with ``until="finished"``.
    kept: frozenset[str] = frozenset()

    def is_kept(self, key: str) -> bool:
        """Return whether jobs keep the slots of ``key`` until they have finished."""
        return bool(self.kept) and not self.kept.isdisjoint(self.iter_matching_keys(key))

    @cached_property
    def _patterns_longest_first(self) -> list[str]:
        return sorted(filter(is_pattern, self.by_key), key=len)[::-1]

    def iter_matching_keys(self, key: str) -> Iterator[str]:
        """Yield ``key`` if it has a limit, and then the matching patterns, longest first."""
        if key in self.by_key:
            yield key
        if parse_queue_key(key) is None:
            for pattern in self._patterns_longest_first:
                if pattern != key and key.startswith(pattern[:-1]):
                    yield pattern


class DeclaredLimits(Struct, frozen=True):
    """The limits, and windows by queue, from the code and settings of one process."""

    limits: LimitTable = msgspec.field(default_factory=LimitTable)
    windows: Mapping[str, str] = {}


def resolve_limit(key: str, *, chosen: LimitTable, declared: LimitTable) -> EffectiveLimit:
    """Return the limit that applies to ``key``, from the operators' and the declared limits."""
    # A slot key counts the keepers of a kept limit. It has that limit's number, but no rate.
    if (kept_key := parse_slot_key(key)) is not None:
        if not declared.is_kept(kept_key):
            return EffectiveLimit(UNLIMITED, None, None)
        kept = resolve_limit(kept_key, chosen=chosen, declared=declared)
        return EffectiveLimit(LimitSpec(kept.limit.number), kept.number_from, None)
    number = rate = number_from = rate_from = None
    overridden: list[Rate] = []
    for table, by_operator in ((chosen, True), (declared, False)):
        for name in table.iter_matching_keys(key):
            limit = table.by_key[name]
            if number_from is None and limit.number is not None:
                number = limit.number
                number_from = LimitOrigin(name, by_operator)
            if rate_from is None and limit.rate is not None:
                rate = limit.rate
                rate_from = LimitOrigin(name, by_operator)
            # This rate is overridden, but it makes the overriding rate strict, with its margin.
            elif is_strict(limit.rate) and isinstance(rate, Rate):
                rate = replace(rate, strict=True, margin=max(rate.margin, limit.rate.margin))
                overridden.append(limit.rate)
    longest = max(overridden, key=lambda each: each.period) if overridden else None
    return EffectiveLimit(LimitSpec(number, rate), number_from, rate_from, longest)


def queue_key(queue: str) -> str:
    """Return the key under which a queue's own limit is stored: ``queue:NAME``."""
    return f"{_QUEUE_KEY_PREFIX}{queue}"


def parse_queue_key(key: str) -> str | None:
    """Return ``NAME`` if ``key`` is ``queue:NAME``, otherwise ``None``."""
    return key[len(_QUEUE_KEY_PREFIX) :] if key.startswith(_QUEUE_KEY_PREFIX) else None


def slot_key(key: str) -> str:
    """Return the key that counts the jobs that keep a slot of ``key`` until they finish."""
    return f"{_SLOT_KEY_PREFIX}{key}"


def parse_slot_key(key: str) -> str | None:
    """Return the kept limit key of which ``key`` is the slot key, otherwise ``None``."""
    return key[len(_SLOT_KEY_PREFIX) :] if key.startswith(_SLOT_KEY_PREFIX) else None


def non_queue_limit_key(limit_key: str | None) -> str | None:
    """Return a job's limit key, or ``None`` if no limit can apply to that key.

    A key like ``queue:NAME`` is ignored, because a queue's limit counts only that queue's jobs.
    """
    return None if limit_key is None or parse_queue_key(limit_key) is not None else limit_key


def job_limit_keys(limit_key: str | None) -> tuple[str, ...]:
    """Return the separate limit keys in a job's stored ``limit_key``."""
    stored = non_queue_limit_key(limit_key)
    return () if stored is None else split_keys(stored)


def queue_and_limit_keys(queue: str, limit_key: str | None) -> tuple[str, ...]:
    """Return the keys whose limits apply to a job: its queue's key, and its limit keys."""
    return (queue_key(queue), *job_limit_keys(limit_key))


def join_keys(keys: Sequence[str], *, common: int = 1) -> str | None:
    """Join a job's limit keys into one string, which sorts by the first ``common`` of them."""
    if not keys:
        return None
    return StoredLimitKey.from_keys(tuple(dict.fromkeys(keys)), common=common).encode()


def is_joined_key(stored: str) -> bool:
    """Return whether a job's stored ``limit_key`` holds several keys, joined into one string."""
    return stored.startswith(_JOINED_KEYS_PREFIX)


def split_keys(stored: str) -> tuple[str, ...]:
    """Return the separate limit keys in a stored string, which may join several of them."""
    return StoredLimitKey.decode(stored).keys if is_joined_key(stored) else (stored,)


def joined_key_fragment(key: str) -> str:
    """Return the text by which SQL finds the joined keys that contain ``key``."""
    return f"|{_escape_key(key)}|"


def _escape_key(key: str) -> str:
    """Escape the separator ``|`` in a key that is to be joined with others."""
    return key.replace("%", "%25").replace("|", "%7C")


def validate_concurrency_limit(number: int | None) -> int | None:
    """Return the concurrency limit. Raises ``InvalidOption`` if it is out of range."""
    if number is not None and not 0 <= number <= MAX_CONCURRENCY_LIMIT:
        hint = f"must be an integer from 0 to {MAX_CONCURRENCY_LIMIT:,}, or None for no limit"
        raise InvalidOption("limit", number, hint)
    return number


def is_pattern(key: str) -> bool:
    """Return whether ``key`` ends with ``*``, and so matches all limit keys with its prefix."""
    return key.endswith("*") and parse_queue_key(key) is None


def limit_source_for_key(key: str) -> str:
    """Return the ``source`` column of an operator's limit: ``pattern`` or ``operator``."""
    return PATTERN_SOURCE if is_pattern(key) else OPERATOR_SOURCE


def limit_to_audit_values(limit: LimitSpec) -> dict[str, object]:
    """Return a limit as the audit log shows it."""
    return {"limit": limit.number, "rate": None if limit.rate is None else str(limit.rate)}
