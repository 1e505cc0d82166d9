"""Checks of mail through jobs, and of the recipients of alerts."""

import warnings
from collections.abc import Iterator
from typing import Any

from django.conf import settings
from django.core import checks

from backwave_django import conf
from backwave_django.checks.settings import (
    CHECK_TAG,
    CheckMessages,
    find_import_problems,
    register_config_check,
)
from backwave_django.conf.config import ADMINS
from backwave_django.jobs.declare.registry import MAIL_TYPE, registry
from backwave_django.logs import find_admin_email_handlers

BACKWAVE_EMAIL_BACKEND = "backwave_django.mail.EmailBackend"
_DEVELOPMENT_BACKENDS = {
    f"django.core.mail.backends.{name}.EmailBackend"
    for name in ("console", "dummy", "filebased", "locmem")
}


@register_config_check
def check_email_backend_settings(config: conf.Config) -> CheckMessages:
    """Report an email backend of Backwave whose mail would never be sent."""
    for setting_name, has_delivery_backend, queue in _iter_mail_backend_settings(config):
        if not has_delivery_backend:
            yield checks.Error(
                f"{setting_name} sends email through jobs, but names no backend for the jobs to "
                "send it with.",
                hint=(
                    'With MAILERS, set the "using" option to the alias of another backend. '
                    'Otherwise, set BACKWAVE["MAIL"]["BACKEND"] to one that can be imported.'
                ),
                id="backwave.E056",
            )
        effective_queue = queue or config.mail.queue or registry.get(MAIL_TYPE).queue
        if effective_queue not in config.queues:
            yield checks.Error(
                f"{setting_name} puts email in queue {effective_queue!r}, but no group serves it.",
                hint=f'Add "{effective_queue}" to the QUEUES of a group in BACKWAVE["GROUPS"].',
                id="backwave.W022",
            )


@checks.register(CHECK_TAG, deploy=True)
def check_mail_is_delivered(**_kwargs: object) -> list[checks.CheckMessage]:
    """Report a development backend behind the default mailer, which hides it from Django."""
    mailers: Any = getattr(settings, "MAILERS", {})
    default = mailers.get("default", {})
    alias = default.get("OPTIONS", {}).get("using")
    backend = mailers.get(alias, {}).get("BACKEND")
    if default.get("BACKEND") != BACKWAVE_EMAIL_BACKEND or backend not in _DEVELOPMENT_BACKENDS:
        return []
    return [
        checks.Error(
            f'Jobs send email with MAILERS["{alias}"], which has a development-only backend '
            f"({backend}).",
            hint="Use a backend that delivers email, such as the SMTP backend.",
            id="backwave.E103",
        )
    ]


def is_mail_queued(config: conf.Config) -> bool:
    """Return whether any setting sends email through jobs."""
    return any(_iter_mail_backend_settings(config))


def _iter_mail_backend_settings(config: conf.Config) -> Iterator[tuple[str, bool, str | None]]:
    """Yield a tuple for each setting that uses Backwave's email backend.

    It holds the setting's name, whether it names a backend that delivers the mail, and the queue.
    """
    if hasattr(settings, "MAILERS"):
        mailers: Any = settings.MAILERS
        other_aliases = {
            alias
            for alias, mailer in mailers.items()
            if mailer.get("BACKEND") != BACKWAVE_EMAIL_BACKEND
        }
        for alias in sorted(mailers.keys() - other_aliases):
            options = mailers[alias].get("OPTIONS", {})
            yield (
                f'MAILERS["{alias}"]',
                options.get("using", "default") in other_aliases,
                options.get("queue"),
            )
    elif _read_deprecated_email_backend() == BACKWAVE_EMAIL_BACKEND:
        backend = config.mail.backend
        yield (
            "EMAIL_BACKEND",
            backend != BACKWAVE_EMAIL_BACKEND and not any(find_import_problems(backend)),
            None,
        )


def _read_deprecated_email_backend() -> object:
    """Return ``EMAIL_BACKEND``. Django has already warned the project if it uses that setting."""
    with warnings.catch_warnings(action="ignore", category=PendingDeprecationWarning):
        warnings.simplefilter("ignore", DeprecationWarning)
        return getattr(settings, "EMAIL_BACKEND", None)


@register_config_check
def check_alert_recipients(config: conf.Config) -> CheckMessages:
    """Warn if ``BACKWAVE["ALERTS"]`` is "admins", but ``ADMINS`` is empty."""
    if config.alerts == ADMINS and not settings.ADMINS:
        yield checks.Warning(
            'BACKWAVE["ALERTS"] is "admins", but ADMINS is empty.',
            hint="Add the people who should be notified of problems to ADMINS.",
            id="backwave.W023",
        )


@register_config_check
def check_emails_for_failed_tasks(_config: conf.Config) -> CheckMessages:
    """Warn if the admins get an email for each failed task, on top of the alert for them all."""
    gets_alerts = conf.get_alert_recipient() == ADMINS and settings.ADMINS
    if gets_alerts and registry.uses_django_tasks and find_admin_email_handlers("django.tasks"):
        yield checks.Warning(
            "Django emails ADMINS about each failed task, although alerts report them together.",
            hint=(
                'In LOGGING, give the "django.tasks" logger "propagate": False and a handler that '
                "sends no email. To keep these emails, silence this check."
            ),
            id="backwave.W025",
        )
