"""The ``batch`` option, with which one call of a job function serves several jobs.

An enqueue stores a digest of the job's merge key in its ``BatchKey``, by which a claim finds the
jobs that belong together; see ``core.lifecycle.batches``.
"""

import json
from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass
from datetime import datetime, timedelta
from functools import lru_cache
from hashlib import blake2b
from typing import Any, Final

import msgspec
from msgspec.structs import replace

from backwave_django.core.durations import Duration, as_duration
from backwave_django.core.errors import InvalidOption, WrongArguments
from backwave_django.core.lifecycle.batches import (
    MAX_BATCH_ITEMS,
    MAX_BATCH_WAIT,
    BatchKey,
    has_time_to_wait,
)
from backwave_django.core.lifecycle.job import NewJob, to_job_type_version
from backwave_django.core.lifecycle.retries import Retry
from backwave_django.jobs.runtime.carried import import_tenants_module
from backwave_django.jobs.tags import CARRY_TAG_PREFIX, CAUSING_OBSERVERS_TAG, encode_tags
lazy from backwave_django.jobs.runtime.tenant_entries import TenantEntries, find_tenant_entries

SINGLE_ATTEMPT_HINT: Final = (
    "a job with batch needs at least two attempts, because a failed call runs again: "
    "allow more, or remove batch"
)


@dataclass(frozen=True, slots=True, init=False)
class Batch:
    """Lets one call of a job function serve many jobs. Its first parameter is a list of items.

    ``size`` is the most items in a call, from 2 to 1,000. ``wait`` makes each job due that much
    later, up to an hour, so that others can join its call.

    Jobs share a call only if all but their items is equal, including their ``CARRY`` values. Name
    those that differ for each job, such as a request ID, in ``ignore_carried``. The jobs then don't
    carry them.

    >>> @backwave.job("index", batch=backwave.Batch(200, wait=1))
    ... def index(product_ids: list[int]) -> None:
    ...     print(product_ids)
    >>> first, second = index.enqueue([1]), index.enqueue([2, 3])
    >>> handle = second.wait(5)
    [1, 2, 3]
    """

    size: int
    wait: timedelta
    ignore_carried: tuple[str, ...]

    def __init__(
        self, size: int, *, wait: Duration = 0, ignore_carried: Sequence[str] = ()
    ) -> None:
        if type(size) is not int or not 1 < size <= MAX_BATCH_ITEMS:
            raise InvalidOption("size", size, f"must be an integer from 2 to {MAX_BATCH_ITEMS:,}")
        duration = as_duration(wait, option="wait")
        if duration > MAX_BATCH_WAIT:
            raise InvalidOption("wait", wait, "must be an hour or less: for more, pass a delay")
        are_names = isinstance(ignore_carried, list | tuple | set | frozenset) and all(
            isinstance(name, str) for name in ignore_carried
        )
        if not are_names:
            hint = 'must be names in BACKWAVE["CARRY"], such as ["request_id"]'
            raise InvalidOption("ignore_carried", ignore_carried, hint)
        object.__setattr__(self, "size", size)
        object.__setattr__(self, "wait", duration)
        object.__setattr__(self, "ignore_carried", tuple(ignore_carried))


class _StoredCall(msgspec.Struct):
    """A payload whose arguments are left as they are stored, so that no project's code runs."""

    args: list[msgspec.Raw]
    kwargs: dict[str, msgspec.Raw]


_decode_call: Final = msgspec.json.Decoder(_StoredCall).decode
_decode_list: Final = msgspec.json.Decoder(list[msgspec.Raw]).decode


def split_payload(payload: str, parameter: str) -> tuple[int | None, dict[str, bytes]]:
    """Return how many items a payload has, and its other arguments, which stay encoded.

    If its items are not a list, the count is ``None``. Other positional arguments are named by
    their positions, starting with ``"2"``.
    """
    try:
        call = _decode_call(payload)
        count = len(_decode_list(_pop_items(call, parameter)))
    except msgspec.DecodeError:
        return None, {}
    others = {name: bytes(value) for name, value in sorted(call.kwargs.items())}
    return count, others | {str(index): bytes(value) for index, value in enumerate(call.args, 2)}


def _pop_items(call: _StoredCall, parameter: str) -> bytes:
    """Take out the first positional argument, or else the keyword argument ``parameter``."""
    return bytes(call.args.pop(0) if call.args else call.kwargs.pop(parameter, b""))


def digest_stored_items(payload: str, parameter: str) -> str:
    """Return the digest of the list in a payload that can be decoded."""
    return digest_list(_pop_items(_decode_call(payload), parameter))


def digest_list(encoded: bytes) -> str:
    """Return the digest by which an ``ItemRecord`` knows its list."""
    return blake2b(encoded, digest_size=12).hexdigest()


def convert_tuple_of_items(
    args: tuple[Any, ...], kwargs: Mapping[str, Any], *, parameter: str
) -> tuple[tuple[Any, ...], Mapping[str, Any]]:
    """Return the arguments with a list in place of a tuple, as from ``itertools.batched``."""
    if args and type(args[0]) is tuple:
        return (list(args[0]), *args[1:]), kwargs
    if not args and type(kwargs.get(parameter)) is tuple:
        return args, {**kwargs, parameter: list(kwargs[parameter])}
    return args, kwargs


def read_context_tags(tags: str) -> dict[str, object]:
    """Return the tags that set up an attempt's context, such as the carried values."""
    if CARRY_TAG_PREFIX not in tags and CAUSING_OBSERVERS_TAG not in tags:
        return {}
    return {
        name: value
        for name, value in sorted(json.loads(tags).items())
        if name.startswith(CARRY_TAG_PREFIX) or name == CAUSING_OBSERVERS_TAG
    }


def prepare_for_batch(
    job: NewJob, batch: Batch, *, parameter: str, now: Callable[[], datetime]
) -> NewJob:
    """Check a new job whose items are in ``parameter``, and return it with its key."""
    count, others = split_payload(job.payload, parameter)
    if count is None:
        problem = f"{parameter} must be a list, because of batch: pass [item], or list(items)"
        raise WrongArguments(job.wire_name, problem)
    if count > batch.size:
        raise WrongArguments(
            job.wire_name,
            f"{parameter} has {count:,} items, but a batch has at most {batch.size:,}: enqueue "
            f"one job for each part of itertools.batched({parameter}, {batch.size})",
        )
    if job.own_attempts == 1:
        raise InvalidOption("max_attempts", 1, SINGLE_ATTEMPT_HINT)
    if job.own_retry and not job.own_attempts and Retry.decode(job.own_retry).max_attempts == 1:
        raise InvalidOption("retry", Retry.decode(job.own_retry), SINGLE_ATTEMPT_HINT)
    if batch.ignore_carried and CARRY_TAG_PREFIX in job.tags:
        job = replace(job, tags=_drop_carried_values(job.tags, batch.ignore_carried))
    wait = batch.wait
    if job.deadline and not has_time_to_wait(wait, at=job.due_at or now(), deadline=job.deadline):
        wait = timedelta(0)
    return _with_key(job, wait=wait, count=count, others=others)


def add_batch_key(job: NewJob, *, parameter: str) -> NewJob:
    """Return a job that was checked earlier, such as that of a schedule, with a key and no wait."""
    count, others = split_payload(job.payload, parameter)
    return job if count is None else _with_key(job, wait=timedelta(0), count=count, others=others)


def _with_key(job: NewJob, *, wait: timedelta, count: int, others: dict[str, bytes]) -> NewJob:
    """Return the job with its ``BatchKey``. ``others`` are its arguments apart from the items."""
    # The queue and the priority are left out, because operators can move jobs. A test lists the
    # other fields that may differ within a call.
    merge_key = (
        (job.wire_name, to_job_type_version(job.payload_version), others),
        (read_context_tags(job.tags), job.owner, job.exemption, job.limit_key, job.share),
        (job.own_retry, job.own_attempts, job.own_timeout_seconds, job.scheduled_for),
    )
    digest = blake2b(repr(merge_key).encode(), digest_size=12).hexdigest()
    return replace(job, batch_key=BatchKey(wait, digest).encode(), batch_items=count or 1)


def _drop_carried_values(tags: str, names: tuple[str, ...]) -> str:
    if import_tenants_module():
        _refuse_to_ignore_django_tenant(names)
    dropped = {CARRY_TAG_PREFIX + name for name in names}
    return encode_tags({k: value for k, value in json.loads(tags).items() if k not in dropped})


@lru_cache(maxsize=64)
def _refuse_to_ignore_django_tenant(names: tuple[str, ...]) -> None:
    """Raise ``InvalidOption`` if one of ``names`` carries the tenant of django-tenants.

    Finding that out may call the readers of the ``CARRY`` setting. So it happens at an enqueue, and
    not when the job type is declared, which is during an import.
    """
    refuse_to_ignore_tenant(names, find_tenant_entries(import_tenants_module()))


def refuse_to_ignore_tenant(names: tuple[str, ...], tenant: TenantEntries) -> None:
    """Raise ``InvalidOption`` if one of ``names`` carries the tenant."""
    if ignored := [name for name in names if name in tenant.names]:
        hint = f"{ignored[0]!r} carries the tenant, and no call may mix tenants: remove it"
        raise InvalidOption("ignore_carried", list(names), hint)
