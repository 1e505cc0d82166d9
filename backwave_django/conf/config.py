"""The project's settings as frozen values."""

import re
from collections.abc import Mapping
from dataclasses import dataclass
from datetime import timedelta
from functools import cached_property
from typing import Final

from django.db import DEFAULT_DB_ALIAS, connections

from backwave_django.conf import queues
from backwave_django.core.bounds import (
    MAX_GROUP_CHARS,
    MAX_OWNER_CHARS,
    MAX_QUEUE_CHARS,
    MAX_WIRE_NAME_CHARS,
)
from backwave_django.core.errors import ConfigurationError, InvalidOption
from backwave_django.core.groups import GroupSettings, JobDefaults
from backwave_django.core.limits.keys import LimitSpec
from backwave_django.core.settings.fields import (
    NestedSection,
    NestedSectionsByName,
    SettingsSection,
    setting,
)
from backwave_django.core.settings.validators import (
    DottedPath,
    allow_none,
    choice_validator,
    dict_validator,
    invalid_value_error,
    string_validator,
    validate_bool,
    validate_dotted_path,
    validate_dotted_paths,
)
from backwave_django.core.store_settings import StoreSettings
from backwave_django.core.strings import match_ignoring_case, strip_invisible

ADMINS: Final = "admins"


def _parse_database_alias(value: object, name: str) -> str:
    return choice_validator(*connections)(value, name)


def _parse_job_options(value: object, name: str) -> Mapping[str, object]:
    if isinstance(value, Mapping):
        return {str(option).strip().lower(): option_value for option, option_value in value.items()}
    raise invalid_value_error(name, value, 'a dict of options, such as {"timeout": 60}')


def _parse_module_names(value: object, name: str) -> tuple[str, ...]:
    if isinstance(value, list | tuple) and all(isinstance(module, str) for module in value):
        modules = tuple(strip_invisible(module).removesuffix(".*") for module in value)
        if all(part.isidentifier() for module in modules for part in module.split(".")):
            return modules
    raise invalid_value_error(name, value, 'a list of packages or modules, such as ["openai"]')


def _parse_carry_function_paths(value: object, name: str) -> tuple[DottedPath, DottedPath]:
    match value:
        case [read, apply]:
            return validate_dotted_path(read, name), validate_dotted_path(apply, name)
        case _:
            raise invalid_value_error(
                name, value, "two dotted paths: one that reads the value, and one that applies it"
            )


class _RedactedKey(bytes):
    """An encryption key whose value never appears in messages or error reports."""

    def __repr__(self) -> str:
        return "<not shown>"

    __str__ = __repr__


def _parse_fernet_keys(value: object, name: str) -> tuple[bytes, ...]:
    items = [*filter(None, value.split(","))] if isinstance(value, str) else value
    if isinstance(items, list | tuple):
        encoded_keys = (
            item.encode(errors="replace") if isinstance(item, str) else item for item in items
        )
        keys = tuple(
            _RedactedKey(item.strip() if isinstance(item, bytes) else b"") for item in encoded_keys
        )
        # A Fernet key is 32 bytes in Base64, which makes 43 characters and one ``=``.
        if all(re.fullmatch(rb"[\w+/-]{43}=", key) for key in keys):
            return keys
    raise invalid_value_error(
        name, _RedactedKey(), "a list of keys from cryptography.fernet.Fernet.generate_key()"
    )


def _parse_alert_recipient(value: object, name: str) -> str:
    if isinstance(value, str) and match_ignoring_case(value, [ADMINS]):
        return ADMINS
    if isinstance(value, str) and "." in value and "@" not in value:
        return validate_dotted_path(value, name)
    raise invalid_value_error(name, value, '"admins" or the dotted path of a function')


def _parse_absent_workers(value: object, name: str) -> bool | tuple[str, ...]:
    if isinstance(value, list | tuple) and all(isinstance(group, str) for group in value):
        return tuple(map(strip_invisible, value))
    try:
        return validate_bool(value, name)
    except InvalidOption:
        raise invalid_value_error(name, value, "True, False or a list of worker groups") from None


def _absent_workers_problem(config: Config) -> str:
    """Describe the valid values if an unknown group is named. Otherwise, return ``""``."""
    groups = config.workers_may_be_absent
    if isinstance(groups, tuple) and not config.groups.keys() >= set(groups):
        return f"names from GROUPS ({', '.join(config.groups)})"
    return ""


def _parse_argument_names(value: object, name: str) -> tuple[str, ...]:
    if isinstance(value, list | tuple) and all(
        isinstance(argument, str)
        and re.fullmatch(r"[\w .-]+", argument)
        and any(map(str.isalnum, argument))
        for argument in value
    ):
        return tuple(value)
    raise invalid_value_error(
        name, value, 'a list of argument names without wildcards, such as ["iban"]'
    )


@dataclass(frozen=True, kw_only=True)
class ArgumentMaskingSettings(SettingsSection):
    """The exceptions to the rule by which the admin masks arguments."""

    hide: tuple[str, ...] = setting(
        _parse_argument_names,
        (),
        meaning="Additional names to mask, even as part of a longer name.",
    )
    show: tuple[str, ...] = setting(
        _parse_argument_names, (), meaning="Exact names that are never masked."
    )


@dataclass(frozen=True, kw_only=True)
class MailSettings(SettingsSection):
    """The settings of Backwave's email backend, for a project without ``MAILERS``."""

    backend: DottedPath = setting(
        validate_dotted_path,
        "django.core.mail.backends.smtp.EmailBackend",
        meaning="The email backend that the jobs use to send messages.",
    )
    queue: str | None = setting(
        allow_none(string_validator(maximum=MAX_QUEUE_CHARS)),
        None,
        meaning="The queue for email jobs.",
    )


@dataclass(frozen=True, kw_only=True)
class SentrySettings(SettingsSection):
    """The settings of the Sentry integration, for a project that calls ``sentry_sdk.init``."""

    enabled: bool = setting(
        validate_bool,
        True,  # noqa: FBT003 - the default
        meaning="Whether Backwave sends events, spans and check-ins to Sentry.",
    )
    report_retries: bool = setting(
        validate_bool,
        False,  # noqa: FBT003 - the default
        meaning="Whether a failed attempt is also reported if the job will be retried.",
    )
    monitor_schedules: bool = setting(
        validate_bool,
        False,  # noqa: FBT003 - the default
        meaning="Whether the jobs of declared schedules send cron check-ins.",
    )


@dataclass(frozen=True, kw_only=True)
class Config(StoreSettings, JobDefaults):
    """The values of ``settings.BACKWAVE``, with defaults filled in."""

    database: str = setting(
        _parse_database_alias,
        DEFAULT_DB_ALIAS,
        check="E003",
        meaning="The alias in `DATABASES` of the database that stores the jobs.",
    )
    direct_database: str | None = setting(
        allow_none(_parse_database_alias),
        None,
        check="E026",
        meaning=(
            "The alias in `DATABASES` that reaches the same database without going through a "
            "[transaction pooler]"
            "(../how-to/operate/databases.md#pgbouncer-and-connection-poolers). "
            "Pumps listen there for new jobs."
        ),
    )
    groups: Mapping[str, GroupSettings] = setting(
        NestedSectionsByName(
            GroupSettings,
            named=string_validator(maximum=MAX_GROUP_CHARS),
            example='{"default": {}}',
        ),
        {"default": {}},
        check="E004",
        meaning="Worker groups by name. `runpumps --group NAME` runs one.",
    )
    services: DottedPath | None = setting(
        allow_none(validate_dotted_path),
        None,
        check="E021",
        meaning="The dotted path of a function that registers "
        "[services](../how-to/write/inside-a-job.md#inject-dependencies-as-services).",
    )
    middleware: tuple[DottedPath, ...] = setting(
        validate_dotted_paths,
        (),
        check="E022",
        meaning="Dotted paths of functions that wrap every attempt, as Django's middleware wraps "
        "requests.",
    )
    hints: bool = setting(
        validate_bool,
        True,  # noqa: FBT003 - the default
        check="E027",
        meaning="Whether commits notify pumps of new jobs. If not, pumps rely on polling.",
    )
    cancel_sql: bool = setting(
        validate_bool,
        True,  # noqa: FBT003 - the default
        check="E088",
        meaning="Whether [a job's running SQL is cancelled]"
        "(../how-to/operate/databases.md#cancelled-sql) when the job times out, or when its worker "
        "exits or is killed. This applies to PostgreSQL and MySQL.",
    )
    limits: Mapping[str, LimitSpec] = setting(
        queues.limits,
        {},
        check="E037",
        meaning=(
            "[Limits](../how-to/write/limits.md#limit-a-queue) by queue: a concurrency limit, a "
            'rate limit or both, as in `{"mail": 20, "crawl": {"LIMIT": 5, "RATE": '
            '"10/second", "STRICT": True}}`. A rate needs '
            "[`STRICT`](../how-to/write/limits.md#choose-a-rate). An operator's limit takes "
            "precedence."
        ),
    )
    windows: Mapping[str, str] = setting(
        queues.windows,
        {},
        check="E034",
        meaning=(
            'The hours during which each queue is served, in local time: `{"reports": '
            '"20:00-06:00 Europe/Zurich"}`. An operator\'s window takes precedence.'
        ),
    )
    job_options: Mapping[str, Mapping[str, object]] = setting(
        dict_validator(
            _parse_job_options,
            named=string_validator(maximum=MAX_WIRE_NAME_CHARS),
            example='{"mail.*": {"timeout": 60}}',
        ),
        {},
        check="E050",
        meaning="[Options for job types and tasks](#job_options) by "
        'name or pattern: `{"wagtail.*": {"timeout": 60}}`. They take precedence over the '
        "decorator.",
    )
    carry: Mapping[str, tuple[DottedPath, DottedPath]] = setting(
        dict_validator(
            _parse_carry_function_paths,
            named=string_validator(maximum=100),
            example='{"tenant": ("a.read", "a.apply")}',
        ),
        {},
        check="E051",
        meaning=(
            "[Context that is passed on to jobs](../how-to/integrate/carry-context.md). Each "
            "entry maps a name to two dotted paths: a function that reads the value when a job is "
            "enqueued, and a context manager that applies the value while the job runs."
        ),
    )
    value_modules: tuple[str, ...] = setting(
        _parse_module_names,
        (),
        check="E086",
        meaning="Packages and modules outside your apps whose "
        "[dataclasses, enums and models](typed-values.md) jobs may store, "
        'such as `["openai"]`.',
    )
    secret_keys: tuple[bytes, ...] = setting(
        _parse_fernet_keys,
        (),
        check="E052",
        meaning=(
            "Fernet keys for [secret arguments](../how-to/integrate/secret-arguments.md) and "
            "email. The first key encrypts, and any of them can decrypt."
        ),
    )
    masks: ArgumentMaskingSettings = setting(
        NestedSection(ArgumentMaskingSettings),
        ArgumentMaskingSettings(),
        check="E085",
        meaning="The names of arguments to `HIDE` and to `SHOW`, as exceptions to the "
        "[admin's masks](../how-to/integrate/secret-arguments.md#masking-rules).",
    )
    alerts: str | None = setting(
        allow_none(_parse_alert_recipient),
        None,
        check="E053",
        meaning=(
            "Who [is notified of problems]"
            "(../how-to/operate/monitor.md#email-alerts-for-failed-jobs-and-stopped-workers): "
            '`"admins"`, or the dotted path of a function that receives a list of alerts. '
            "Without this key, workers email `ADMINS` unless `DEBUG` is on. `None` turns that off."
        ),
    )
    max_wait: Mapping[str, timedelta] = setting(
        queues.parse_max_wait,
        {},
        check="E075",
        meaning=(
            "How long due jobs may wait to start before the [health "
            "check](../how-to/operate/monitor.md#health-check) fails: "
            'one duration, or one per queue, as in `{"mail": "5m", "*": "2h"}`.'
        ),
    )
    workers_may_be_absent: bool | tuple[str, ...] | None = setting(
        allow_none(_parse_absent_workers),
        None,
        check="E087",
        rule=_absent_workers_problem,
        meaning=(
            "Whether it is normal that [no worker is running]"
            "(../how-to/operate/monitor.md#say-whether-workers-may-be-absent): "
            "`True`, `False`, or a list of the groups that may be without a worker."
        ),
    )
    mail: MailSettings = setting(
        NestedSection(MailSettings),
        MailSettings(),
        check="E054",
        meaning=(
            "The `BACKEND` and `QUEUE` for [sending email in the "
            "background](../how-to/integrate/send-mail.md)."
        ),
    )
    sentry: SentrySettings = setting(
        NestedSection(SentrySettings),
        SentrySettings(),
        check="E080",
        meaning="`ENABLED`, `REPORT_RETRIES` and `MONITOR_SCHEDULES` for the "
        "[Sentry integration](../how-to/operate/monitor.md#report-errors-to-sentry).",
    )
    schedule_owner: str = setting(
        string_validator(maximum=MAX_OWNER_CHARS),
        "default",
        check="E029",
        meaning="The name of this project among those that share the database. `migrate` changes "
        "only the [schedules](../how-to/write/schedules.md) of its own project.",
    )
    history: str = setting(
        choice_validator("off", "outcomes", "detail"),
        "detail",
        check="E058",
        meaning='What is stored about attempts. With `"outcomes"`, Backwave stores no tracebacks '
        'or logs. With `"off"`, it doesn\'t store error messages either.',
    )
    expose_sensitive: bool = setting(
        validate_bool,
        True,  # noqa: FBT003 - the default
        check="E059",
        meaning="Whether the `view_job_sensitive` [permission](permissions.md) shows sensitive "
        "data. If not, that data is hidden from everybody, including superusers.",
    )

    @cached_property
    def store_settings(self) -> StoreSettings:
        """The part of the settings that the store uses."""
        return StoreSettings(**self.values(StoreSettings))

    @property
    def is_behind_pooler(self) -> bool:
        """Whether the database is behind a transaction pooler, such as PgBouncer.

        ``DISABLE_SERVER_SIDE_CURSORS`` is the sign of a pooler. A project that sets it without one
        says so by setting ``DIRECT_DATABASE`` to the same alias as ``DATABASE``.
        """
        without_cursors = connections[self.database].settings_dict.get(
            "DISABLE_SERVER_SIDE_CURSORS"
        )
        return bool(without_cursors) and self.direct_database != self.database

    @property
    def queues(self) -> frozenset[str]:
        """Every queue that some group serves."""
        return frozenset(queue for group in self.groups.values() for queue in group.queues)

    def group(self, name: str) -> GroupSettings:
        """Return the settings of the worker group ``name``.

        If there is no such group, raises a ``ConfigurationError`` that lists the existing ones.
        """
        group_settings = self.groups.get(name)
        if group_settings is None:
            raise ConfigurationError(
                f"There is no group {name!r}.",
                f'BACKWAVE["GROUPS"] has: {", ".join(sorted(self.groups))}.',
            )
        return group_settings
