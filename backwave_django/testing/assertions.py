"""Compares jobs with the call that a test expects."""

from __future__ import annotations

from collections.abc import Collection, Iterable, Mapping, Sequence
from contextlib import suppress
from typing import Any, NamedTuple
from uuid import UUID

from django.db.models import Model

from backwave_django.core.errors import JobGone, UndecodablePayload, WrongArguments
from backwave_django.core.lifecycle.job import LeasedJob
from backwave_django.jobs.declare.registry import AnyJobType, registry
from backwave_django.jobs.handles import JobHandle
from backwave_django.jobs.payload.codec import UNNAMED
from backwave_django.jobs.payload.extended_types import MASK, SECRET_TAG
from backwave_django.jobs.ports import JobHistory, JobRecord


class NamedCall(NamedTuple):
    """A wire name with arguments by name. ``str()`` masks the secret arguments."""

    wire_name: str
    arguments: dict[str, Any]
    defaults: Mapping[str, Any] = {}
    secret: Collection[str] = ()

    def __str__(self) -> str:
        shown = self.arguments | dict.fromkeys(self.arguments.keys() & self.secret, MASK)
        return f"{self.wire_name}({', '.join(f'{k}={v!r:.200}' for k, v in shown.items())})"

    def distance(self, found: NamedCall) -> tuple[bool, int]:
        """Return (whether ``found`` has another job type, how many expected arguments differ)."""
        known = {**found.defaults, **found.arguments}
        same = sum(name in known and _is_same(v, known[name]) for name, v in self.arguments.items())
        return found.wire_name != self.wire_name, len(self.arguments) - same

    def matches(self, found: NamedCall) -> bool:
        """Return whether ``found`` has this job type and all expected arguments."""
        return not any(self.distance(found))

    def matches_as_text(self, found: NamedCall) -> bool:
        """Return whether ``found`` would match if types did not count, as with 1 and "1"."""
        expected, stored = (
            call._replace(arguments=_as_text(call.arguments)) for call in (self, found)
        )
        return expected.matches(stored)


def expected_call(wire_name: str, args: Sequence[Any], kwargs: Mapping[str, Any]) -> NamedCall:
    """Return the call that a test expects. Raises ``TypeError`` if the job cannot take it."""
    job_type = registry.get(wire_name)
    if not job_type.parameters.is_guess:
        job_type.parameters.signature.bind_partial(*args, **kwargs)
    return _name_call(job_type, args, kwargs)


def read_calls(records: Iterable[JobRecord]) -> dict[JobHandle, NamedCall]:
    """Return the calls of these jobs, with their secret arguments decrypted."""
    calls = {}
    for handle in (JobHandle(record.id) for record in records):
        with suppress(JobGone):  # The job belongs to another tenant.
            calls[handle] = _stored_call(handle.history())
    return calls


def _stored_call(history: JobHistory) -> NamedCall:
    job_type: Any = registry.find(history.record.wire_name)
    if job_type is None:  # Only another project can run this job.
        return NamedCall(history.record.wire_name, history.arguments or {})
    return _decode_call(job_type, history.record.id, history.payload, job_type.version)


def calls_of_type(jobs: Iterable[LeasedJob], wanted: NamedCall) -> dict[JobHandle, NamedCall]:
    """Return the calls of those ``jobs`` that have the job type of ``wanted``."""
    job_type, calls = registry.get(wanted.wire_name), {}
    for job in jobs:
        if registry.find(job.wire_name) is job_type:
            with suppress(UndecodablePayload, WrongArguments):  # Its function was never called.
                call = _decode_call(job_type, job.job_id, job.payload, job.payload_version)
                calls[JobHandle(job.job_id)] = call
    return calls


def _decode_call(job_type: Any, job_id: UUID, payload: str, version: int) -> NamedCall:
    args, kwargs = job_type.decode(payload, version)
    if not job_type.wire_name.startswith("celery:"):
        return _name_call(job_type, args, kwargs)
    request = args[0].request(job_type.task, job_id)  # from Celery's message
    call = _name_call(job_type, request.args, request.kwargs)
    return call._replace(secret=call.arguments) if SECRET_TAG in payload else call


def _name_call(job_type: AnyJobType, args: Sequence[Any], kwargs: Mapping[str, Any]) -> NamedCall:
    names, listed = job_type.parameters.ordered, job_type.parameters.signature.parameters.values()
    more = {UNNAMED: rest} if (rest := args[len(names) :]) else {}
    arguments = {**dict(zip(names, args, strict=False)), **more, **kwargs}
    defaults = {each.name: each.default for each in listed if each.default is not each.empty}
    return NamedCall(job_type.wire_name, arguments, defaults, job_type.secret)


def _as_text(value: Any) -> Any:
    """Return ``value`` with each number, UUID or other simple value in it as a string."""
    if isinstance(value, dict):
        return {str(key): _as_text(item) for key, item in value.items()}
    if isinstance(value, list | tuple):
        return [_as_text(item) for item in value]
    return str(value.pk if isinstance(value, Model) else value)


def _is_same(wanted: Any, found: Any) -> bool:
    """Compare an expected and a stored argument. A model equals its key, and a tuple a list."""
    if isinstance(wanted, Model):
        return found in (wanted.pk, str(wanted.pk))
    if isinstance(wanted, dict) and isinstance(found, dict):
        by_text = {str(key): value for key, value in wanted.items()}
        return by_text.keys() == found.keys() and all(_is_same(by_text[k], found[k]) for k in found)
    if isinstance(wanted, list | tuple) and isinstance(found, list | tuple):
        return len(wanted) == len(found) and all(map(_is_same, wanted, found))
    return bool(wanted == found)
