"""Compares jobs with the call that a test expects."""

from collections.abc import Collection, Iterable, Mapping, Sequence
from contextlib import suppress
from typing import Any, NamedTuple
from uuid import UUID

from django.db.models import Model

from backwave_django.core.errors import JobGone, UndecodablePayload, WrongArguments
from backwave_django.core.lifecycle.job import LeasedJob
from backwave_django.jobs.declare.registry import AnyJobType, registry
from backwave_django.jobs.handles import JobHandle
from backwave_django.jobs.payload.codec import UNNAMED_ARGS_KEY
from backwave_django.jobs.payload.extended_types import MASK, SECRET_TAG
from backwave_django.jobs.records import JobHistory, JobRecord


class NamedCall(NamedTuple):
    """A job name with its arguments by parameter name.

    ``str()`` masks the secret arguments.
    """

    wire_name: str
    arguments: dict[str, Any]
    defaults: Mapping[str, Any] = {}
    secret: Collection[str] = ()

    def __str__(self) -> str:
        masked = self.arguments | dict.fromkeys(self.arguments.keys() & self.secret, MASK)
        return f"{self.wire_name}({', '.join(f'{k}={v!r:.200}' for k, v in masked.items())})"

    def mismatch_sort_key(self, actual: NamedCall) -> tuple[bool, int]:
        """Return a sort key for how much ``actual`` differs from this call.

        It is a pair: whether the job type differs, and how many expected arguments differ.
        """
        actual_arguments = {**actual.defaults, **actual.arguments}
        equal_count = sum(
            name in actual_arguments and _arguments_match(v, actual_arguments[name])
            for name, v in self.arguments.items()
        )
        return actual.wire_name != self.wire_name, len(self.arguments) - equal_count

    def matches(self, actual: NamedCall) -> bool:
        """Return whether ``actual`` has this job type and all expected arguments."""
        return not any(self.mismatch_sort_key(actual))

    def matches_ignoring_types(self, actual: NamedCall) -> bool:
        """Return whether ``actual`` would match if types did not count, as with 1 and "1"."""
        expected, stored = (
            call._replace(arguments=_stringify_values(call.arguments)) for call in (self, actual)
        )
        return expected.matches(stored)


def expected_call(wire_name: str, args: Sequence[Any], kwargs: Mapping[str, Any]) -> NamedCall:
    """Return the call that a test expects.

    Raises ``TypeError`` if the job cannot take it.
    """
    job_type = registry.get(wire_name)
    if not job_type.parameters.is_signature_uncertain:
        job_type.parameters.signature.bind_partial(*args, **kwargs)
    return _bind_argument_names(job_type, args, kwargs)


def read_calls(records: Iterable[JobRecord]) -> dict[JobHandle, NamedCall]:
    """Return the calls of these jobs, with their secret arguments decrypted."""
    calls = {}
    for handle in (JobHandle(record.id) for record in records):
        with suppress(JobGone):  # The job belongs to another tenant.
            calls[handle] = _call_from_history(handle.history())
    return calls


def _call_from_history(history: JobHistory) -> NamedCall:
    job_type: Any = registry.find(history.record.wire_name)
    if job_type is None:  # Only another project can run this job.
        return NamedCall(history.record.wire_name, history.arguments or {})
    version = history._payload_version or job_type.version  # noqa: SLF001 - not for users
    return _decode_call(job_type, history.record.id, history.payload, version)


def calls_of_expected_job_type(
    jobs: Iterable[LeasedJob], expected: NamedCall
) -> dict[JobHandle, NamedCall]:
    """Return the calls of those ``jobs`` that have the job type of ``expected``."""
    job_type = registry.get(expected.wire_name)
    calls = {}
    for job in jobs:
        if registry.find(job.wire_name) is job_type:
            with suppress(UndecodablePayload, WrongArguments):  # Its function was never called.
                call = _decode_call(job_type, job.job_id, job.payload, job.payload_version)
                calls[JobHandle(job.job_id)] = call
    return calls


def _decode_call(job_type: Any, job_id: UUID, payload: str, version: int) -> NamedCall:
    args, kwargs = job_type.decode(payload, version)
    if not job_type.wire_name.startswith("celery:"):
        return _bind_argument_names(job_type, args, kwargs)
    request = args[0].to_celery_request(job_type.task, job_id)  # from Celery's message
    call = _bind_argument_names(job_type, request.args, request.kwargs)
    # If a Celery message has any secret, all of its arguments are masked.
    return call._replace(secret=call.arguments) if SECRET_TAG in payload else call


def _bind_argument_names(
    job_type: AnyJobType, args: Sequence[Any], kwargs: Mapping[str, Any]
) -> NamedCall:
    names = job_type.parameters.ordered
    parameters = job_type.parameters.signature.parameters.values()
    variadic = {UNNAMED_ARGS_KEY: rest} if (rest := args[len(names) :]) else {}
    arguments = {**dict(zip(names, args, strict=False)), **variadic, **kwargs}
    defaults = {
        parameter.name: parameter.default
        for parameter in parameters
        if parameter.default is not parameter.empty
    }
    return NamedCall(job_type.wire_name, arguments, defaults, job_type.secret)


def _stringify_values(value: Any) -> Any:
    """Return ``value`` with each number, UUID or other simple value in it as a string."""
    if isinstance(value, dict):
        return {str(key): _stringify_values(item) for key, item in value.items()}
    if isinstance(value, list | tuple):
        return [_stringify_values(item) for item in value]
    return str(value.pk if isinstance(value, Model) else value)


def _arguments_match(expected: Any, actual: Any) -> bool:
    """Compare an expected and a stored argument.

    A model equals its key, and a tuple a list.
    """
    if isinstance(expected, Model):
        return actual in (expected.pk, str(expected.pk))
    if isinstance(expected, dict) and isinstance(actual, dict):
        by_string_key = {str(key): value for key, value in expected.items()}
        return by_string_key.keys() == actual.keys() and all(
            _arguments_match(by_string_key[k], actual[k]) for k in actual
        )
    if isinstance(expected, list | tuple) and isinstance(actual, list | tuple):
        return len(expected) == len(actual) and all(
            map(_arguments_match, expected, actual, strict=False)
        )
    return bool(expected == actual)
