"""Converts the JSON that an operator gives as a job's arguments.

A function may declare ``options: Options`` and yet expect a dict, as it had to before version 1.3.
Its signature cannot tell, but the jobs that the project's code has enqueued show what it gets.
An enum is the exception, because a string in its place would silently take the wrong branch.

*Plain data* is what JSON can hold, such as a dict or a string, as opposed to an instance of the
annotated class.
"""

from collections.abc import Iterator, Mapping
from copy import deepcopy
from datetime import date, datetime, time, timedelta
from decimal import Decimal
from itertools import islice
from typing import Any, Final
from uuid import UUID

from django.db.models import Q
from django.utils.translation import gettext as _

from backwave_django.conf import get_config
from backwave_django.core.errors import ValueDoesNotFit
from backwave_django.core.lifecycle.job import OBJECT_TAG, to_stored_version
from backwave_django.core.lifecycle.states import JobState
from backwave_django.jobs.declare.job_type import JobType, get_typed_arguments
from backwave_django.jobs.declare.registry import UnrunnableJob, resolve_stored_job
from backwave_django.jobs.payload.errors import ValueRefused
from backwave_django.jobs.payload.extended_types import has_stored_object
from backwave_django.jobs.payload.typed.annotations import describe, iter_classes
from backwave_django.jobs.payload.typed.arguments import Arguments
from backwave_django.jobs.payload.typed.classes import has_typed_value
from backwave_django.jobs.payload.typed.conversion import Converter, names_typed_class
from backwave_django.jobs.payload.typed.fitting import fits
from backwave_django.jobs.payload.typed.libraries import convert_with_msgspec
from backwave_django.jobs.runtime.parameters import Call
from backwave_django.jobs.tags import RERUN_OF_TAG
from backwave_django.models import Job, OperatorAction

#: How many of the code's jobs are searched for one that passes a parameter.
_MAX_JOBS_READ: Final = 100
#: How many IDs of jobs, or entries of the audit log, are in memory at a time.
_PAGE_SIZE: Final = 5_000
#: A job may have failed just because of the form of its arguments.
_HAS_NOT_FAILED: Final = Q(state=JobState.SUCCEEDED.value) | (
    Q(spent=0) & ~Q(state__in=[JobState.DEAD_LETTERED.value, JobState.QUARANTINED.value])
)
_TYPES_THAT_JSON_LACKS: Final = frozenset({date, datetime, time, timedelta, Decimal, UUID})


def find_plain_parameters(job_type: JobType[..., Any]) -> dict[str, str]:
    """Return the parameters that name a class but get plain data, each with a note that says so.

    The newest job that has either plain data or an instance for a parameter decides.
    """
    typed = get_typed_arguments(job_type)
    undecided = typed.list_converted() & set(job_type.parameters.names)
    notes = {}
    calls = _iter_calls_from_code(job_type)
    while undecided and (call := next(calls, None)):
        arguments = typed.by_name(*call)
        undecided -= {name for name, value in arguments.items() if has_typed_value(value)}
        for name in undecided.intersection(typed.find_plain(*call)):
            undecided.remove(name)
            if typed.names_only_enums(name):
                note = _(
                    "The argument %(name)s becomes a member of its enum, although stored jobs have "
                    "plain values. If the job needs those, annotate it with %(annotation)s."
                )
            else:
                note = _(
                    "The argument %(name)s stays plain data, because that is what the code passes. "
                    "To make this explicit, annotate it with %(annotation)s."
                )
            annotation = typed.suggest_plain_annotation(name, arguments[name])
            notes[name] = note % {"name": name, "annotation": annotation}
    return notes


def convert_json_arguments(
    job_type: JobType[..., Any],
    given: Arguments,
    *,
    plain: Mapping[str, str],
    stored: Arguments = ((), {}),
) -> tuple[Arguments, list[str]]:
    """Return the arguments for the job, and notes for the operator. Raises ``ValueDoesNotFit``.

    ``plain`` is the result of ``find_plain_parameters``. ``stored`` has the arguments that were
    edited, whose objects stay objects.

    Suppose that ``ship(box: Box, label: Label, mode: Mode)`` is always enqueued with two dicts and
    a string, so all three parameters are ``plain``. If the edited job has a ``Label`` object, only
    ``box`` and ``mode`` are ``noted``, which means that the operator is told of them. Of those,
    only ``box`` is ``kept`` as plain data, because ``Mode`` is an enum.
    """
    typed = get_typed_arguments(job_type)
    before = typed.by_name(*stored)
    after = typed.by_name(*given)
    noted = [name for name in after if name in plain and not has_stored_object(before.get(name))]
    kept = [name for name in noted if not typed.names_only_enums(name)]
    arguments, notes = typed.load_edited(stored, given, plain_names=kept)
    # Try to convert each argument that stays plain, only to tell the operator if it does not fit.
    for name in typed.find_plain(*arguments):
        try:
            typed.load_edited(((), {}), ((), {name: deepcopy(after[name])}))
        except ValueDoesNotFit as error:
            note = _("The plain data does not fit its annotation: %(problem)s.")
            notes.append(note % {"problem": error.problem})
    return arguments, [*(plain[name] for name in noted), *notes]


def convert_json_scalars(
    job_type: JobType[..., Any], given: Arguments
) -> tuple[Arguments, list[str]]:
    """Convert JSON to the annotated dates, decimals and UUIDs, where the code passes these too.

    Returns the arguments, with a note for each that does not fit. Raises ``ValueDoesNotFit``.
    """
    typed = get_typed_arguments(job_type)
    notes = []

    def convert(value: object, name: str, where: str) -> object:
        annotation = typed.get_annotation(name)
        if names_typed_class(annotation) or fits(value, annotation):
            return value
        if value is None or _TYPES_THAT_JSON_LACKS.isdisjoint(iter_classes(annotation)):
            try:
                convert_with_msgspec(value, annotation)  # Unlike fits(), it takes 1 for a float.
            except ValueRefused:
                note = _(
                    "The argument %(name)s does not fit its annotation, %(annotation)s. The job "
                    "gets it unchanged."
                )
                notes.append(note % {"name": name, "annotation": describe(annotation)})
            return value
        # Convert the value only if the newest non-empty one from the code has the annotated type.
        passed = (typed.by_name(*call).get(name) for call in _iter_calls_from_code(job_type))
        newest = next((each for each in passed if each not in (None, [], {}, ())), None)
        if newest is not None and fits(newest, annotation):
            try:
                return Converter().convert(value, annotation)
            except ValueRefused as error:
                raise ValueDoesNotFit(str(error.error(where))) from None
        note = _(
            "The argument %(name)s stays plain data, because no stored job shows that the code "
            "passes a %(annotation)s. To pass one, enqueue the job in manage.py shell."
        )
        notes.append(note % {"name": name, "annotation": describe(annotation)})
        return value

    return typed.map(convert, *given), notes


def _iter_calls_from_code(job_type: JobType[..., Any]) -> Iterator[Call]:
    """Yield the readable arguments of the current version's jobs, except those of operators."""
    jobs = Job.objects.using(get_config().database)
    for wire_name in (job_type.wire_name, *job_type.aliases):
        for job_id in islice(_iter_jobs_from_code(wire_name, job_type.version), _MAX_JOBS_READ):
            row = jobs.filter(pk=job_id).values_list("payload", "payload_version").first()
            resolved = row and resolve_stored_job(wire_name, *row)
            if resolved and not isinstance(resolved, UnrunnableJob):
                yield resolved[1]


def _iter_jobs_from_code(wire_name: str, version: int) -> Iterator[UUID]:
    """Yield the jobs that no operator has enqueued and that have not failed, the newest first."""
    log = OperatorAction.objects.using(get_config().database)
    # The jobs of a schedule that was edited in the admin have an operator's arguments too.
    edits = log.filter(target_kind="schedule", action__in=["create", "change"], source="admin")
    job_ids = (
        Job.objects.using(get_config().database)
        # With a range, the planner can get this order only from the index of job types.
        .filter(wire_name__gte=wire_name, wire_name__lte=wire_name)
        .filter(payload_version__in=[version, to_stored_version(version, OBJECT_TAG)])
        .exclude(schedule__in=set(edits.values_list("target", flat=True).distinct()))
        .filter(_HAS_NOT_FAILED)
        .exclude(tags__has_key=RERUN_OF_TAG)
        .order_by("-wire_name", "-pk")
        .values_list("pk", flat=True)
    )
    page = list(job_ids[: 2 * _MAX_JOBS_READ])
    while page:
        from_code = {str(job_id): job_id for job_id in page}
        for job in _iter_jobs_from_operators(wire_name):
            from_code.pop(job, None)
            if not from_code:
                break
        yield from from_code.values()
        page = list(job_ids.filter(pk__lt=page[-1])[:_PAGE_SIZE])


def _iter_jobs_from_operators(wire_name: str) -> Iterator[str]:
    """Yield the IDs of the jobs of this type that operators have enqueued, from the audit log."""
    log = OperatorAction.objects.using(get_config().database)
    runs = log.filter(target_kind="job_type", target=wire_name, action="run")
    remaining = rows = runs.order_by("-pk").values_list("pk", "after")
    while page := list(remaining[:_PAGE_SIZE]):
        yield from (after.get("job") for _pk, after in page if "duplicate" not in after)
        remaining = rows.filter(pk__lt=page[-1][0])
