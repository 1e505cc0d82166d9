"""Checks of ``settings.BACKWAVE`` and of the names it mentions."""

import json
import sys
from collections.abc import Callable, Iterator, Mapping, Sequence
from contextlib import suppress

from django.apps import apps
from django.conf import settings
from django.core import checks
from django.utils.module_loading import import_string

from backwave_django import conf
from backwave_django.conf.queues import ANY_QUEUE
from backwave_django.core.errors import ConfigurationError, UsageError
from backwave_django.core.settings.fields import get_declared_settings
from backwave_django.core.settings.validators import DottedPath
from backwave_django.jobs.declare.registry import MAIL_TYPE, registry
from backwave_django.jobs.payload.encryption import get_cipher
from backwave_django.jobs.runtime.carried import import_tenants_module, uses_tenants
from backwave_django.jobs.schedules import schedules
from backwave_django.pumps.platforms import find_greenlet_patcher
lazy from backwave_django.jobs.runtime.tenant_entries import find_tenant_entries

CHECK_TAG = "backwave"
type CheckMessages = Iterator[checks.CheckMessage]


def register_check(find: Callable[[], CheckMessages]) -> Callable[..., list[checks.CheckMessage]]:
    """Register a generator of messages as a system check.

    The check runs even if the settings are invalid.
    """
    return checks.register(lambda **_kwargs: list(find()), CHECK_TAG)


def register_config_check(
    find: Callable[[conf.Config], CheckMessages],
) -> Callable[..., list[checks.CheckMessage]]:
    """Register a generator of messages as a system check that runs only with valid settings."""

    def check(**_kwargs: object) -> list[checks.CheckMessage]:
        return [] if conf.get_setting_problems() else list(find(conf.get_config()))

    return checks.register(check, CHECK_TAG)


@register_check
def check_settings() -> CheckMessages:
    """Report each value of ``BACKWAVE`` that cannot work, and a project without time zones."""
    for problem in conf.get_setting_problems():
        yield checks.Error(problem.text, hint=problem.hint, id=f"backwave.{problem.check}")
    yield from _check_prefixed_settings()
    if not settings.USE_TZ:
        yield checks.Error(
            "USE_TZ is False, but Backwave needs time zones.",
            hint="Set USE_TZ = True.",
            id="backwave.E030",
        )


def _check_prefixed_settings() -> CheckMessages:
    """Report a Django setting such as ``BACKWAVE_TIMEOUT``, which belongs in ``BACKWAVE``.

    If the dict has that key too, the setting may only be a variable that holds its value.
    """
    keys = {setting.key for setting in get_declared_settings(conf.Config)}
    group_keys = {setting.key for setting in get_declared_settings(conf.GroupSettings)}
    missing_keys = (keys | group_keys) - set(_iter_keys(getattr(settings, "BACKWAVE", None)))
    unknown = []
    for name in dir(settings):
        if not name.startswith("BACKWAVE_"):
            continue
        key = name.removeprefix("BACKWAVE_")
        if key in missing_keys:
            place = "BACKWAVE" if key in keys else 'BACKWAVE["GROUPS"]["default"]'
            yield checks.Error(
                f"Backwave does not read the setting {name}.",
                hint=f'Set {place}["{key}"] instead. If only your own code reads it, rename it.',
                id="backwave.E111",
            )
        else:
            unknown.append(name)
    if unknown and not hasattr(settings, "BACKWAVE"):
        yield checks.Warning(
            f"Backwave does not read {', '.join(unknown)}.",
            hint='Use a single dict, such as BACKWAVE = {"TIMEOUT": 60}.',
            id="backwave.W070",
        )


def _iter_keys(value: object) -> Iterator[str]:
    """Yield the keys of nested dicts, at any depth and in upper case."""
    if isinstance(value, Mapping):
        for key, item in value.items():
            yield str(key).upper()
            yield from _iter_keys(item)


@register_check
def check_no_greenlet_patching() -> CheckMessages:
    """Report monkey patches that replace threads with greenlets, which nothing can interrupt."""
    if library := find_greenlet_patcher():
        yield checks.Warning(
            f"The monkey patches of {library} are not supported in pumps: a timeout or time "
            "limit may do nothing, or freeze the process.",
            hint="Apply the patches only in your web server, not in manage.py or the settings.",
            id="backwave.W080",
        )


@register_config_check
def check_dotted_paths_importable(config: conf.Config) -> CheckMessages:
    """Report dotted paths in ``BACKWAVE`` that do not name a callable."""
    for setting in get_declared_settings(type(config)):
        for path in _iter_dotted_paths(getattr(config, setting.attribute)):
            for problem in find_import_problems(path):
                yield checks.Error(
                    f'BACKWAVE["{setting.key}"] names {str(path)!r}: {problem}',
                    hint="Set the dotted path of a function that can be imported.",
                    id=f"backwave.{setting.check}",
                )


def _iter_dotted_paths(value: object) -> Iterator[DottedPath]:
    if isinstance(value, DottedPath):
        yield value
    elif isinstance(value, tuple | Mapping):
        for item in value.values() if isinstance(value, Mapping) else value:
            yield from _iter_dotted_paths(item)


def find_import_problems(path: str) -> Iterator[str]:
    """Yield the reason why a dotted path does not lead to a callable, if there is one."""
    try:
        target = import_string(path)
    except ImportError as error:
        yield f"{error}."
    else:
        if not callable(target):
            yield f"it is a {type(target).__name__}, which cannot be called."


@register_config_check
def check_no_wildcards_in_queues(config: conf.Config) -> CheckMessages:
    """Report queue names that look like patterns, which groups do not support."""
    for group in config.groups.values():
        for queue in group.queues:
            if "*" in queue:
                yield checks.Warning(
                    f"Group {group.name!r} serves a queue named {queue!r}: * is not a wildcard.",
                    hint='List each queue in "QUEUES" by its name.',
                    id="backwave.W095",
                )


@register_config_check
def check_unserved_queues(config: conf.Config) -> CheckMessages:
    """Report the queues in use that no group serves, because their jobs would never run."""
    # The mail settings choose the queue of mail, and have a check of their own.
    job_types = [job_type for job_type in registry.all() if job_type.wire_name != MAIL_TYPE]
    unserved = [job_type for job_type in job_types if job_type.queue not in config.queues]
    # The project's own job types and schedules that use such a queue, as opposed to Celery's.
    own = {
        job_type.wire_name: job_type.queue
        for job_type in unserved
        if not job_type.wire_name.startswith("celery:")
    }
    # The registry has a source of further job types only if Celery uses Backwave as its broker.
    named_queues = registry.source.queues() if registry.source else set()
    with suppress(UsageError):  # Another check reports a schedule that is not valid.
        for schedule in schedules.specs():
            if not (schedule.queue in config.queues or schedule.queue in named_queues):
                own[schedule.name] = schedule.queue
    own_queues = set(own.values())
    named_queues = named_queues.union(own_queues, (job_type.queue for job_type in unserved))
    queues = sorted(named_queues - config.queues)
    hint = _suggest_serving(queues, config)
    if own:
        # This error's ID has a W, so that projects which have silenced that ID go on working.
        yield checks.Error(
            _describe_unserved_queues(sorted(own_queues), list(own)),
            hint=hint,
            id="backwave.W001",
        )
    # Celery's settings often name queues that no task is ever sent to.
    if celery_queues := [queue for queue in queues if queue not in own_queues]:
        tasks = [job_type.wire_name for job_type in unserved if job_type.queue in celery_queues]
        yield checks.Warning(
            _describe_unserved_queues(celery_queues, tasks or ["Celery"]),
            hint=hint,
            id="backwave.W044",
        )


def _suggest_serving(queues: list[str], config: conf.Config) -> str:
    group = config.groups.get("default") or next(iter(config.groups.values()))
    # Suggest a dict of weights, so that no queue starves, but a list if the order is strict now.
    weights = dict.fromkeys([*group.queues, *queues], 1) | dict(group.weights or {})
    has_strict_order = group.weights is None and len(group.queues) > 1
    value = json.dumps(list(weights) if has_strict_order else weights, ensure_ascii=False)
    return f'In BACKWAVE["GROUPS"]["{group.name}"], set "QUEUES": {value}.'


@register_config_check
def check_configured_queues_served(config: conf.Config) -> CheckMessages:
    """Report settings for a queue that no group serves.

    The queue's name is probably misspelled.
    """
    queues_by_setting = {
        "LIMITS": config.limits.keys(),
        "WINDOWS": config.windows.keys(),
        "MAX_WAIT": config.max_wait.keys() - {ANY_QUEUE},
    }
    for key, queues in queues_by_setting.items():
        for queue in sorted(queues - config.queues):
            yield checks.Warning(
                f'BACKWAVE["{key}"] has {queue!r}, but no group serves this queue.',
                hint=f"Use one of these queues: {', '.join(sorted(config.queues))}.",
                id="backwave.W060",
            )


@register_config_check
def check_django_tenants_setup(config: conf.Config) -> CheckMessages:
    """Report a project with django-tenants whose jobs would run without their tenant, or never."""
    tenants = import_tenants_module()
    if tenants is None:
        return
    if _is_backwave_in_tenant_apps():
        yield checks.Error(
            "Backwave is listed as a tenant app, but pumps read only the public schema.",
            hint="List it only in SHARED_APPS. Drop its tables from each tenant's schema: "
            "their jobs have never run.",
            id="backwave.E057",
        )
    elif names := find_tenant_entries(tenants if uses_tenants() else None).names:
        for name in names:
            _read, apply = config.carry[name]
            if apply.endswith(".schema_context"):
                yield checks.Warning(
                    f'BACKWAVE["CARRY"]["{name}"] uses schema_context, so jobs get no tenant '
                    "object.",
                    hint='Set it to ("backwave_django.tenants.current_schema", '
                    '"backwave_django.tenants.in_schema").',
                    id="backwave.W024",
                )
    else:
        # This error's ID has a W, so that projects which have silenced that ID go on working.
        yield checks.Error(
            "django_tenants is installed, but jobs carry no tenant: they run in the public schema.",
            hint='In BACKWAVE["CARRY"], set "tenant" to '
            '("backwave_django.tenants.current_schema", "backwave_django.tenants.in_schema"). '
            "If each of your jobs enters its schema itself, silence this check.",
            id="backwave.W021",
        )


@register_check
def check_threads_inherit_no_tenant() -> CheckMessages:
    """Report a Python whose new threads would get the tenant of the job that starts them."""
    # Free-threaded builds set the flag by default.
    if apps.is_installed("django_tenants") and sys.flags.thread_inherit_context:
        yield checks.Error(
            "New threads inherit their starter's context, so a thread pool that jobs share would "
            "work in the schema of another job's tenant.",
            hint="Set the environment variable PYTHON_THREAD_INHERIT_CONTEXT=0, or start Python "
            "with -X thread_inherit_context=0.",
            id="backwave.E110",
        )


def _is_backwave_in_tenant_apps() -> bool:
    public = getattr(settings, "PUBLIC_SCHEMA_NAME", "public")
    app_lists = [getattr(settings, "TENANT_APPS", ())]
    if getattr(settings, "HAS_MULTI_TYPE_TENANTS", False):
        types = getattr(settings, "TENANT_TYPES", {})
        app_lists = [entry["APPS"] for name, entry in types.items() if name != public]
    backwave_app_names = {"backwave_django", "backwave_django.apps.BackwaveConfig"}
    return any(backwave_app_names.intersection(entry) for entry in app_lists)


@register_config_check
def check_secret_encryption_setup(config: conf.Config) -> CheckMessages:
    """Report secret arguments without keys, and keys without the package that uses them."""
    if config.secret_keys or any(job_type.secret for job_type in registry.all()):
        try:
            get_cipher()
        except ConfigurationError:
            yield checks.Error(
                'Secret arguments need BACKWAVE["SECRET_KEYS"] and the cryptography package.',
                hint="Run: pip install 'backwave-django[secrets]'. Set a list with one key "
                "from cryptography.fernet.Fernet.generate_key().",
                id="backwave.E055",
            )


def _describe_unserved_queues(queues: Sequence[str], names: Sequence[str]) -> str:
    subject = ", ".join(names[:3]) + (f" and {len(names) - 3} more" if names[3:] else "")
    verb = "use" if names[1:] else "uses"
    noun, pronoun = ("queues", "them") if queues[1:] else ("queue", "it")
    return f"{subject} {verb} {noun} {', '.join(map(repr, queues))}, but no group serves {pronoun}."
