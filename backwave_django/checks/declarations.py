"""Checks of the schedules and job types that the project declares."""

import inspect
import re
from collections.abc import Iterator
from contextlib import suppress
from types import NoneType
from typing import Final
from uuid import UUID

from django.apps import apps
from django.core import checks
from django.db import connections
from django.utils.module_loading import import_string

from backwave_django import conf
from backwave_django.api_suggestions import (
    find_meant_parameters,
    find_parameters_meant_by_tag,
    has_placeholder,
    spell_key_source,
)
from backwave_django.checks.settings import (
    CHECK_TAG,
    CheckMessages,
    register_check,
    register_config_check,
)
from backwave_django.conf import get_config
from backwave_django.core.errors import ConfigurationError, UsageError
from backwave_django.jobs.declare.registry import AnyJobType, registry
from backwave_django.jobs.enqueue.limits import is_kept
from backwave_django.jobs.payload.annotations import is_annotated_as
from backwave_django.jobs.runtime.context import WAIT_METHODS
from backwave_django.jobs.schedules import schedules
from backwave_django.pumps.platforms import IS_LINUX, SUPPORTS_OWN_PROCESS
lazy from backwave_django.checks.resumable import find_mistakes
lazy from backwave_django.checks.row_schedules import check_row_schedules
lazy from backwave_django.jobs.payload.typed.type_forms import iter_members
lazy from backwave_django.pumps.node.sqlite_guard import SQLITE_ONE_PUMP_HINT

#: psycopg's number for READ COMMITTED, PostgreSQL's default; higher ones are stricter.
READ_COMMITTED = 2
#: Threads are cheap up to here. PostgreSQL allows 100 connections by default.
_MAX_RECOMMENDED_THREADS: Final = 200


@register_check
def check_own_process_support() -> CheckMessages:
    """Warn about the first job type that needs its own process but cannot get one."""
    for job in registry.all():
        if (job.own_process and not SUPPORTS_OWN_PROCESS) or (job.memory_limit and not IS_LINUX):
            yield checks.Warning(
                f"{job.wire_name!r} cannot be isolated here: own_process needs Linux or macOS, "
                "and memory_limit needs Linux. Its jobs run without them.",
                hint="Run the pumps on Linux.",
                id="backwave.W009",
            )
            return


@register_config_check
def check_process_pool_support(config: conf.Config) -> CheckMessages:
    """Warn about each worker group that cannot have its pool of processes."""
    for group in config.groups.values():
        if group.uses_processes and not SUPPORTS_OWN_PROCESS:
            yield checks.Warning(
                f'The jobs of group "{group.name}" cannot be isolated here: "POOL_TYPE": '
                '"processes" needs Linux or macOS. They run on threads.',
                hint="Run the pumps on Linux.",
                id="backwave.W009",
            )


@register_check
def check_kept_limits_of_tenants() -> CheckMessages:
    """Report each kept limit under which one tenant could wait for the jobs of another."""
    if not apps.is_installed("django_tenants"):
        return
    for job_type in registry.all():
        for limit in filter(is_kept, job_type.limits):
            name = limit.by
            if isinstance(name, str) and not _is_uuid_parameter(job_type, name):
                yield checks.Error(
                    f"Job type {job_type.wire_name!r} has the kept limit {limit.key!r}, whose "
                    f"slots would be shared by all tenants with the same {name}.",
                    hint=f'Pass by=lambda {name}: f"{{connection.schema_name}}:{{{name}}}". If '
                    f"tenants should share these keys, pass by=lambda {name}: {name}.",
                    id="backwave.E115",
                )


def _is_uuid_parameter(job_type: AnyJobType, name: str) -> bool:
    parameters = job_type.parameters
    try:
        annotation = parameters.resolve_annotation(name)
    except Exception:  # An annotation can be any expression, or be only for type checkers.
        return is_annotated_as(parameters.signature.parameters[name], UUID)
    return all(member in (UUID, NoneType) for member in iter_members(annotation))


@register_check
def check_likely_job_type_mistakes() -> CheckMessages:
    """Warn about job types with a likely mistake.

    An example is an unformatted ``{}`` in a limit's key.
    """
    for job_type in registry.all():
        for problem, hint in _find_likely_mistakes(job_type):
            yield checks.Warning(
                f"Job type {job_type.wire_name!r} may not do what you mean: it {problem}",
                hint=hint,
                id="backwave.W077",
            )


def _find_likely_mistakes(job_type: AnyJobType) -> Iterator[tuple[str, str]]:
    """Yield a problem and a hint for each mistake, as the ``_find_`` functions below do.

    Most mistakes are *literals*: fixed strings where a value from the job's arguments was meant.
    """
    name = job_type.wire_name
    with suppress(ConfigurationError):  # Another check reports it.
        # A job name that is also the name of a queue was probably meant to choose that queue.
        if name != job_type.queue and name in get_config().queues:
            yield f"runs in queue {job_type.queue!r}.", f'To choose a queue, pass queue="{name}".'
    yield from _find_literal_limit_keys(job_type)
    yield from _find_literal_tags_and_queue(job_type)
    yield from _find_primary_key_as_subject(job_type)


def _find_literal_limit_keys(job_type: AnyJobType) -> Iterator[tuple[str, str]]:
    for limit in job_type.limits:
        if limit._is_explicitly_shared:  # noqa: SLF001 - not for the authors of jobs
            continue
        problem = f"has a limit whose key is used as it is: {limit.key!r}."
        if meant := find_meant_parameters(limit.key, job_type.parameters.names):
            # This is the text before the first placeholder, such as "tenant:" in "tenant:{id}".
            prefix = re.match(r"[\w.:-]+(?=[{%<$])", limit.key)
            pattern = f"{prefix[0]}*" if prefix else f"{meant[0]}:*"
            spelling = f'Limit("{pattern}", ..., by={spell_key_source(meant)})'
            hint = f"For a limit per {' and '.join(meant)}, pass {spelling}."
            shared = f'Limit("{limit.key}", ..., by=None)'
            yield problem, f"If all jobs should share it, pass {shared}. {hint}"
        elif has_placeholder(limit.key):
            yield problem, "End the key with *, and pass by=."


def _find_literal_tags_and_queue(job_type: AnyJobType) -> Iterator[tuple[str, str]]:
    names = job_type.parameters.names
    for tag, value in job_type.tags.items():
        if meant := find_parameters_meant_by_tag(tag, value, names):
            hint = f"For its value, enqueue with options(tags={{{tag!r}: {meant[0]}}})."
            yield f"has the same tag for all jobs, which names a parameter: {value!r}.", hint
    with suppress(ConfigurationError):  # Another check reports it.
        if job_type.queue in names and job_type.queue not in get_config().queues:
            hint = f"For its value, enqueue with options(queue={job_type.queue})."
            yield f"runs in a queue that is named like its parameter {job_type.queue!r}.", hint


def _find_primary_key_as_subject(job_type: AnyJobType) -> Iterator[tuple[str, str]]:
    """Report ``about="order_id"``, which stores "42" and so does not lead to an order."""
    name = job_type.about
    if isinstance(name, str) and (match := re.fullmatch(r"(?:(\w+)_)?(?:id|pk)", name)):
        # From "order_item_id", this makes "orderitem", to look for a model of that name.
        meant = (match[1] or "").replace("_", "")
        models = (model.__name__ for model in apps.get_models())
        model = next((each for each in models if each.lower() == meant), "YourModel")
        problem = f"is about the bare value of {name!r}, so no row finds its jobs."
        hint = (
            f"If it is not a primary key, write about=lambda {name}: str({name}). "
            f"To name the row, pass about=lambda {name}: {model}(pk={name})."
        )
        yield problem, hint


@register_check
def check_resumable_functions() -> CheckMessages:
    """Report code that would give a wrong result when its job resumes."""
    for job_type in registry.all():
        function = inspect.unwrap(job_type)
        if not inspect.isfunction(function):
            continue
        if {*WAIT_METHODS, "chunks", "checkpoint"}.isdisjoint(function.__code__.co_names):
            continue
        for line, problem, cure in find_mistakes(job_type, function):
            yield checks.Error(
                f"Resumable job {job_type.wire_name!r} has a mistake in line {line} of "
                f"{function.__code__.co_filename}: {problem}.",
                hint=cure,
                id="backwave.E120",
            )


@register_check
def check_declared_schedules() -> CheckMessages:
    """Report declared schedules that cannot be stored: bad arguments, or a duplicate name."""
    try:
        schedules.specs()
    except UsageError as error:
        yield checks.Error(
            f"A schedule in your code is not valid: {error}.",
            hint="Fix the arguments of @backwave.schedule or backwave.add_schedule.",
            id="backwave.E033",
        )
    else:
        if schedules.following_rows():
            yield from check_row_schedules()


@register_config_check
def check_atomic_job_types(config: conf.Config) -> CheckMessages:
    """Report settings under which atomic job types cannot work. Opens no connection."""
    atomic_job_names = [job_type.wire_name for job_type in registry.all() if job_type.atomic]
    if atomic_job_names and connections[config.database].vendor == "sqlite":
        yield from _check_atomic_jobs_on_sqlite(atomic_job_names[0], config)
    elif atomic_job_names:
        yield from _check_atomic_jobs_isolation_level(atomic_job_names[0], config)


def _check_atomic_jobs_on_sqlite(wire_name: str, config: conf.Config) -> CheckMessages:
    for group in config.groups.values():
        if group.pumps > 1:
            yield checks.Error(
                f'{wire_name!r} is atomic and jobs are stored in SQLite, but group "{group.name}" '
                f"has {group.pumps} pumps.",
                hint=SQLITE_ONE_PUMP_HINT,
                id="backwave.E035",
            )


def _check_atomic_jobs_isolation_level(wire_name: str, config: conf.Config) -> CheckMessages:
    level = connections[config.database].settings_dict["OPTIONS"].get("isolation_level")
    if isinstance(level, int) and level > READ_COMMITTED:  # Django refuses other types
        yield checks.Error(
            f'{wire_name!r} is atomic, and DATABASES["{config.database}"] has an isolation_level '
            "above READ COMMITTED. Jobs longer than one heartbeat could never commit.",
            hint="Remove isolation_level from OPTIONS. Lock rows in jobs that need more isolation.",
            id="backwave.E036",
        )


@register_config_check
def check_async_thread_usage(config: conf.Config) -> CheckMessages:
    """Warn about settings under which many concurrent jobs would each need a thread."""
    yield from _check_sync_only_middleware(config)
    yield from _check_sync_jobs_in_large_pools(config)


def _check_sync_only_middleware(config: conf.Config) -> CheckMessages:
    async_job_names = [job_type.wire_name for job_type in registry.all() if job_type.is_async]
    if not async_job_names:
        return
    for path in config.middleware:
        try:
            is_async_capable = getattr(import_string(path), "async_capable", False)
        except ImportError:
            continue  # check_dotted_paths_importable reports this
        if not is_async_capable:
            yield checks.Warning(
                f"Middleware {path!r} is sync-only, so each running async job, such as "
                f"{async_job_names[0]!r}, occupies a thread.",
                hint="Make it wrap async handlers too, and decorate it with Django's "
                "sync_and_async_middleware.",
                id="backwave.W010",
            )


def _check_sync_jobs_in_large_pools(config: conf.Config) -> CheckMessages:
    for group in config.groups.values():
        sync_jobs = [
            job_type.wire_name
            for job_type in registry.all()
            if job_type.queue in group.queues and not job_type.is_async
        ]
        if sync_jobs and group.pool_size > _MAX_RECOMMENDED_THREADS:
            yield checks.Warning(
                f'Group "{group.name}" runs up to {group.pool_size} jobs at the same time, and '
                f"each job of {sync_jobs[0]!r} occupies a thread, and possibly a database "
                "connection.",
                hint=(
                    "Give async jobs their own queue and group, and reduce the POOL_SIZE of this "
                    "group."
                ),
                id="backwave.W013",
            )


@checks.register(CHECK_TAG, deploy=True)
def check_missing_at_most_once(**_kwargs: object) -> list[checks.CheckMessage]:
    """Suggest ``at_most_once`` for job types with one attempt, which can still start twice."""
    return [
        checks.Info(
            f"{job.wire_name!r} has max_attempts=1, but starts again if its process is killed.",
            hint="Pass at_most_once=True if it must not start twice.",
            id="backwave.I002",
        )
        for job in registry.all()
        if job.retry is not None and job.retry.max_attempts == 1 and not job.at_most_once
    ]
