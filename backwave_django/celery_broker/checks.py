"""System checks for the settings and features of a Celery app that Backwave does not support."""

import re
from collections.abc import Iterator
from datetime import timedelta
from typing import Any, Final

import celery
from celery import signals
from celery.app.defaults import DEFAULTS, NAMESPACES, flatten
from celery.utils.functional import maybe_list
from django.apps import apps
from django.conf import settings
from django.core.checks import CheckMessage, Error, Info, Warning  # noqa: A004 - Django's name

from backwave_django.celery_broker import beat
from backwave_django.celery_broker.apps import (
    TRANSPORT_OPTION_NAMES,
    BrokerOptions,
    backwave_celery_apps,
    django_setting_name,
    is_backwave_url,
    primary_celery_app,
)
from backwave_django.celery_broker.connections import jobs_connection
from backwave_django.celery_broker.job_type import CeleryTaskJobType
from backwave_django.celery_broker.source import CeleryTaskSource
from backwave_django.celery_broker.time_limits import get_time_limits
from backwave_django.celery_broker.worker import (
    describe_pool_choice,
    get_custom_boot_steps,
    get_prefork_settings,
    must_choose_pool,
)
from backwave_django.conf import get_config
from backwave_django.core.celery_names import CELERY_JOB_PREFIX
from backwave_django.core.durations import format_exact_duration
from backwave_django.core.errors import InvalidOption
from backwave_django.jobs.declare.overrides import matches_any_name
from backwave_django.jobs.declare.registry import registry
from backwave_django.jobs.validators import DECLARATION_ATTRIBUTE
from backwave_django.store.backends import backend_for_connection

#: The tracer is not a public interface, so each of these versions is tested.
TESTED_CELERY_VERSION: Final = (5, 7)
#: Pumps ignore the settings in ``_IGNORED_SETTINGS_PATTERN``. The exceptions are those in
#: ``_SUPPORTED_SETTINGS_PATTERN`` and, with the prefork pool, in ``_PREFORK_SETTINGS_PATTERN``.
_IGNORED_SETTINGS_PATTERN: Final = (
    r"worker_.*|beat_.*remote_control.*|task_send_sent_event|broker_transport"
)
_SUPPORTED_SETTINGS_PATTERN: Final = (
    r"worker_(deduplicate_successful_tasks|disable_rate_limits|hijack_root_logger)"
)
_PREFORK_SETTINGS_PATTERN: Final = (
    r"worker_(concurrency|max_(tasks|memory)_per_child|redirect_stdouts(_level)?)"
)
_PREFORK_ONLY_SIGNALS: Final = ("after_setup_logger", "after_setup_task_logger")
_UNSENT_SIGNALS: Final = (
    *("setup_logging", "heartbeat_sent"),
    *("task_unknown", "task_rejected", "worker_before_create_process"),
)


def check_celery_apps() -> list[CheckMessage]:
    """Return the system check messages for all Celery apps that use Backwave."""
    registry.load()
    jobs = [job_type for job_type in registry.all() if isinstance(job_type, CeleryTaskJobType)]
    messages = [*_check_project(), *_check_shutdown_timeouts(jobs)]
    for app in backwave_celery_apps():
        messages += [
            *_check_unsupported_settings(app),
            *_check_pool_is_chosen(app),
            *_check_risky_settings(app, jobs),
            *_check_redirected_output(app),
            *_check_broker_tuning(app),
            *_check_queue_named_default(app),
            *_check_external_beat_scheduler(app),
            *_check_outside_transaction_option(app),
        ]
    return messages


def _check_outside_transaction_option(app: Any) -> Iterator[CheckMessage]:
    for name in maybe_list(app.conf.broker_transport_options.get("outside_transaction") or ()):
        if isinstance(name, str) and not matches_any_name(name, app.tasks):
            yield Warning(
                f'"outside_transaction" has {name!r}, which matches no Celery task.',
                hint="Use the name of a task. Silence this check if another project runs it.",
                id="backwave.W062",
            )


def _describe_unused_broker_url(app: Any) -> CheckMessage:
    """Return the check message for a ``backwave://`` broker URL that ``app`` does not use.

    The URL is that of the ``CELERY_BROKER_URL`` setting.
    """
    name = django_setting_name(app, "broker_url")
    hint = None
    # If the project has no app, Celery makes one called "default". This hint is not for that one.
    if name != "CELERY_BROKER_URL" and app.main != "default":
        hint = (
            f'Your Celery app does not use the CELERY namespace. Set {name} = "backwave://" '
            "instead, or broker_url if the app has its own configuration module."
        )
    if not app.conf.broker_url:
        return Error(
            "CELERY_BROKER_URL is backwave://, but no Celery app has read it.",
            hint=hint or "Import your Celery app in the __init__.py of your project.",
            id="backwave.E070",
        )
    # Only the scheme, because the URL may hold a password.
    scheme = str(app.conf.broker_write_url).partition(":")[0]
    return Warning(
        f"CELERY_BROKER_URL is backwave://, but Celery sends its tasks to {scheme}://.",
        hint=hint or "Remove the old URL from the environment, BROKER_URL and Celery(broker=...).",
        id="backwave.W045",
    )


def _check_project() -> Iterator[CheckMessage]:
    has_apps = bool(backwave_celery_apps())
    if is_backwave_url(getattr(settings, "CELERY_BROKER_URL", None)) and not has_apps:
        yield _describe_unused_broker_url(celery.current_app)
    names = [name for name, _version in registry.payload_versions()]
    for key in get_config().job_options:
        if has_apps and key.startswith(CELERY_JOB_PREFIX) and not matches_any_name(key, names):
            yield Warning(
                f'BACKWAVE["JOB_OPTIONS"] has {key!r}, which matches no Celery task.',
                hint='Use "celery:" followed by a task name. * is a wildcard.',
                id="backwave.W049",
            )
    if has_apps:
        yield from _check_celery_version()
    assert isinstance(registry.source, CeleryTaskSource), "install() has set it"
    for name, problem in registry.source.refused:
        yield Error(
            f"Pumps cannot run the Celery task or schedule {name!r}: {problem}.",
            hint="Correct it. For any schedule, set "
            f"{django_setting_name(primary_celery_app(), 'beat_scheduler')} and run celery beat.",
            id="backwave.E071",
        )


def _check_unsupported_settings(app: Any) -> Iterator[CheckMessage]:
    problems = []
    try:
        if get_prefork_settings(app) and any(
            group.uses_processes for group in get_config().groups.values()
        ):
            problems.append('"pool": "prefork" cannot be combined with "POOL_TYPE": "processes"')
        options = BrokerOptions.from_transport_options(app.conf.broker_transport_options)
        database = backend_for_connection(jobs_connection())
        if options.outside_transaction and database is not None and database.has_one_writer:
            problems.append("outside_transaction needs a second writer, which SQLite does not have")
    except InvalidOption as error:
        problems.append(str(error))
    if app.conf.task_protocol != DEFAULTS["task_protocol"]:
        problems.append("task_protocol must be 2")
    if str(app.conf.result_backend).startswith("rpc"):
        problems.append('rpc:// cannot store results: use "backwave://"')
    for problem in problems:
        yield Error(
            f"A Celery setting does not work with backwave://: {problem}.",
            hint="Change or remove the setting.",
            id="backwave.E072",
        )


def _check_pool_is_chosen(app: Any) -> Iterator[CheckMessage]:
    if must_choose_pool(app):
        yield Error(
            "Your Celery tasks have no pool, and on threads they would share each Task object.",
            hint=describe_pool_choice(app),
            id="backwave.E073",
        )


def _check_risky_settings(app: Any, jobs: list[CeleryTaskJobType]) -> Iterator[CheckMessage]:
    options = django_setting_name(app, "broker_transport_options")
    if ignored := ", ".join(
        [*_ignored_worker_features(app), *_ignored_beat_features(app), *_ignored_task_options(jobs)]
    ):
        yield Warning(
            f"Pumps ignore these parts of your Celery setup: {ignored}.",
            hint="The Celery compatibility page lists what replaces them. If a part belongs to an "
            'installed application, so that you cannot remove it, add "backwave.W041" to '
            "SILENCED_SYSTEM_CHECKS.",
            id="backwave.W041",
        )
    accepted = [*app.conf.accept_content, *(app.conf.result_accept_content or ())]
    if {"pickle", "application/x-python-serialize"}.intersection(accepted):
        yield Warning(
            "Celery accepts pickle, so anybody who can write to the job tables can run arbitrary "
            "code.",
            hint='Use the "json" serializer, and remove "pickle" from accept_content.',
            id="backwave.W042",
        )
    has_priorities = app.conf.task_default_priority or any(
        job_type.task.priority for job_type in jobs
    )
    if has_priorities and "priorities" not in app.conf.broker_transport_options:
        yield Warning(
            "Celery tasks have priorities, and their order depended on your previous broker.",
            hint=f'Set "priorities" in {options}: "low_first" as on Redis, '
            'or "high_first" as on RabbitMQ.',
            id="backwave.W043",
        )


def _ignored_settings(app: Any, *, is_prefork: bool) -> Iterator[str]:
    supported = _SUPPORTED_SETTINGS_PATTERN
    if is_prefork:
        supported += f"|{_PREFORK_SETTINGS_PATTERN}"
    for name, default in DEFAULTS.items():
        is_ignored = re.fullmatch(_IGNORED_SETTINGS_PATTERN, name) and not re.fullmatch(
            supported, name
        )
        if is_ignored and app.conf.get(name) != default:
            yield name
    if not is_backwave_url(app.conf.broker_read_url):
        yield "broker_read_url"
    if app.conf.get("result_chord_expires") and is_backwave_url(app.conf.result_backend):
        yield "result_chord_expires"


def _ignored_worker_features(app: Any) -> Iterator[str]:
    is_prefork = app.conf.broker_transport_options.get("pool") == "prefork"
    yield from _ignored_settings(app, is_prefork=is_prefork)
    for name in sorted(app.conf.broker_transport_options.keys() - set(TRANSPORT_OPTION_NAMES)):
        yield f"transport option {name}"
    for name in (*_UNSENT_SIGNALS, *(() if is_prefork else _PREFORK_ONLY_SIGNALS)):
        if getattr(signals, name).receivers:
            yield f"receivers of {name}"
    for step in get_custom_boot_steps(app):
        if hasattr(step, "start"):
            yield f"start() of boot step {step.__name__}"


def _ignored_beat_features(app: Any) -> Iterator[str]:
    if beat.get_beat_entries(app):
        if app.conf.beat_cron_starting_deadline is not None:
            yield "beat_cron_starting_deadline"
        if len(signals.beat_init.receivers) > 1:  # One is ours.
            yield "receivers of beat_init"


def _ignored_task_options(jobs: list[CeleryTaskJobType]) -> Iterator[str]:
    for job in jobs:
        if job.task.Strategy != celery.Task.Strategy:
            yield f"Strategy of {job.task.name}"
        if hasattr(job.task.run, DECLARATION_ATTRIBUTE):
            yield f"@backwave.job_options on {job.task.name}"
        for option in sorted(job.overridden_by.keys() & {"retry", "retry_on", "give_up_on"}):
            yield f"{option} in JOB_OPTIONS for {job.task.name}"


def _check_shutdown_timeouts(jobs: list[CeleryTaskJobType]) -> Iterator[CheckMessage]:
    """Report the tasks that may outlast the shutdown of a pool of processes."""
    # Celery's built-in tasks, such as ``celery.chord_unlock``, are not the project's to change.
    own_jobs = [job for job in jobs if not job.task.name.startswith("celery.")]
    for name, group in get_config().groups.items():
        if not group.uses_processes:
            continue
        limits = {
            job.task.name: _time_limit(job) or group.timeout or timedelta.max
            for job in own_jobs
            if job.queue in group.queues
        }
        # Only the longest task is named. Among equals, that is the first by name.
        longest = max(sorted(limits), key=limits.__getitem__, default=None)
        if longest is not None and limits[longest] > group.shutdown_timeout:
            if limits[longest] == timedelta.max:
                duration = "has no time limit"
            else:
                duration = f"may run for {format_exact_duration(limits[longest])}"
            yield Info(
                f'The Celery task {longest} {duration}, but a shutdown of group "{name}" waits '
                f"only {format_exact_duration(group.shutdown_timeout)}.",
                hint="Raise the group's SHUTDOWN_TIMEOUT if the task needs longer. Otherwise, a "
                "deploy fails such a task with WorkerLostError, unless it has acks_late.",
                id="backwave.I041",
            )


def _time_limit(job: CeleryTaskJobType) -> timedelta:
    """Return a task's hard time limit, or else its soft one, or zero."""
    return job.timeout or timedelta(seconds=get_time_limits(job.task).soft or 0)


def _is_set(app: Any, name: str) -> bool:
    """Return whether the project has set a Celery setting, if only to its default."""
    # Celery's own ``value_set_for`` knows neither namespaces nor the names of Celery 3.
    old_names = dict(flatten(NAMESPACES))[name].old
    keys = {name, django_setting_name(app, name), *map(str.upper, old_names)}
    *sources, _defaults = app.conf.maps
    return any(key in source for source in sources for key in keys)


def _check_redirected_output(app: Any) -> Iterator[CheckMessage]:
    """Report a project that explicitly asks for redirected output, but has no prefork pool."""
    is_prefork = app.conf.broker_transport_options.get("pool") == "prefork"
    # The warning about ignored settings (W041) covers only values that differ from the default.
    # This setting is true by default, so a project that sets it to true would hear nothing.
    is_wanted = app.conf.worker_redirect_stdouts is True and _is_set(app, "worker_redirect_stdouts")
    if is_wanted and not is_prefork:
        yield Info(
            "Only the prefork pool follows worker_redirect_stdouts, so what your Celery tasks "
            "print does not reach the celery.redirected logger.",
            hint="Use a logger in your tasks, or set "
            f'"pool": "prefork" in {django_setting_name(app, "broker_transport_options")}.',
            id="backwave.I042",
        )


def _check_broker_tuning(app: Any) -> Iterator[CheckMessage]:
    if ignored := ", ".join(_ignored_broker_tuning(app)):
        yield Info(
            f"These Celery settings have no effect on backwave://: {ignored}.",
            hint="The Celery compatibility page lists what replaces them.",
            id="backwave.I043",
        )


def _ignored_broker_tuning(app: Any) -> Iterator[str]:
    if _is_set(app, "task_publish_retry_policy"):
        yield "task_publish_retry_policy"
    if app.conf.result_backend_always_retry and is_backwave_url(app.conf.result_backend):
        yield "result_backend_always_retry"
    declared_queues = app.amqp.Queues(app.conf.task_queues) if app.conf.task_queues else {}
    for name, queue in declared_queues.items():
        # ``x-max-priority`` does have an effect: it makes higher priorities start first.
        if arguments := sorted((queue.queue_arguments or {}).keys() - {"x-max-priority"}):
            yield f"queue_arguments of queue {name!r} ({', '.join(arguments)})"


def _check_queue_named_default(app: Any) -> Iterator[CheckMessage]:
    """Report a queue called "default" beside Celery's default queue, because the two merge."""
    # ``app.amqp.queues`` has more than the declared queues. Celery adds each queue to which it has
    # routed a task, and each task was routed when its job type was declared.
    if app.conf.task_default_queue != "default" and "default" in app.amqp.queues:
        yield Info(
            f"Celery's default queue, {app.conf.task_default_queue!r}, is called 'default' in "
            "Backwave, so it merges with your own queue 'default'.",
            hint="Rename your queue if its tasks need workers or a priority of their own.",
            id="backwave.I044",
        )


def _check_external_beat_scheduler(app: Any) -> Iterator[CheckMessage]:
    """Report schedules that still need ``celery beat``, because another scheduler has them."""
    # Pumps take none of the entries if the project sets ``beat_scheduler``.
    has_custom_scheduler = bool(app.conf.beat_schedule) and not beat.get_beat_entries(app)
    if has_custom_scheduler or apps.is_installed("django_celery_beat"):
        if beat.has_own_scheduler(app):
            hint = "Keep celery beat running."
        else:
            setting = django_setting_name(app, "beat_scheduler")
            hint = f"Keep celery beat running, and name its scheduler in {setting}."
        yield Info(
            "Pumps do not run the schedules of your own scheduler or of django-celery-beat.",
            hint=hint,
            id="backwave.I040",
        )


def _check_celery_version() -> Iterator[CheckMessage]:
    version = tuple(celery.VERSION[:2])
    hint = "Run: pip install 'backwave-django[celery]'."
    if version < TESTED_CELERY_VERSION:
        yield Error(
            f"Celery {celery.__version__} is too old for Backwave.", hint=hint, id="backwave.E130"
        )
    elif version > TESTED_CELERY_VERSION:
        yield Warning(
            f"Backwave is not tested with Celery {celery.__version__}.",
            hint=hint,
            id="backwave.W040",
        )
