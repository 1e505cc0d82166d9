"""Masks the secrets that stored errors quote from their jobs' payloads, and caches the results.

Live pages show the same errors every few seconds, and a payload may have a megabyte. An attempt can
only quote the payload that it ran with, so a result stays valid even if that is replaced later.
"""

from collections import defaultdict
from collections.abc import Iterable, Iterator, Sequence
from itertools import chain
from typing import Final, NamedTuple
from uuid import UUID

from django.core.signals import setting_changed
from django.dispatch import receiver

from backwave_django.conf import get_config
from backwave_django.core import bounds
from backwave_django.jobs.declare.registry import registry
from backwave_django.jobs.masking.quotes import JobSecrets
from backwave_django.models import Job

_MAX_CACHED_TEXTS: Final = 1_000


class ErrorText(NamedTuple):
    """The stored message or traceback of one attempt."""

    job_id: UUID
    outcome_id: int
    text: str
    is_traceback: bool = False


class _MaskedText(NamedTuple):
    """A masked text, with the declaration that said which arguments are secret."""

    text: str
    wire_name: str
    job_type: object


_cache: Final[dict[ErrorText, _MaskedText]] = {}


def iter_payloads(job_ids: Sequence[UUID]) -> Iterator[tuple[UUID, str, str]]:
    """Yield the ID, job name and payload of each of these jobs."""
    jobs = Job.objects.using(get_config().database).values_list("pk", "wire_name", "payload")
    for start in range(0, len(job_ids), bounds.MAX_BATCH):
        yield from jobs.filter(pk__in=job_ids[start : start + bounds.MAX_BATCH])


def are_tracebacks_cached(outcome_ids: Iterable[int]) -> bool:
    """Return whether the tracebacks of these attempts can probably be masked without payloads."""
    cached = {error.outcome_id for error in _cache.copy() if error.is_traceback}
    return cached.issuperset(outcome_ids)


def mask_error_texts(
    errors: Iterable[ErrorText], *, payloads: Sequence[tuple[UUID, str, str]] = ()
) -> dict[ErrorText, str]:
    """Return each text without its job's secrets. The texts of deleted jobs may be left out.

    ``payloads`` has the rows of ``iter_payloads`` that the caller has already read.
    """
    masked = {}
    unread: defaultdict[UUID, list[ErrorText]] = defaultdict(list)
    for error in errors:
        cached = _cache.get(error)
        # A cached text is valid only while the same declaration says which arguments are secret.
        if cached and cached.job_type is registry.declared(cached.wire_name):
            masked[error] = cached.text
        else:
            unread[error.job_id].append(error)
    if not unread:
        return masked
    missing = unread.keys() - {job_id for job_id, *_ in payloads}
    for job_id, wire_name, payload in chain(payloads, iter_payloads(list(missing))):
        job_type = registry.declared(wire_name)
        secrets = JobSecrets(wire_name, payload)
        if len(_cache) >= _MAX_CACHED_TEXTS:
            _cache.clear()
        for error in unread[job_id]:
            masked[error] = secrets.mask_quotes(error.text)
            _cache[error] = _MaskedText(masked[error], wire_name, job_type)
    return masked


@receiver(setting_changed)
def _clear_cache(**_: object) -> None:
    _cache.clear()
