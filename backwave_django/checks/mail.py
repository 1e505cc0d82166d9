"""Checks of mail through jobs, and of the recipients of alerts."""

from collections.abc import Iterator
from typing import Any

import django
from django.conf import settings
from django.core import checks

from backwave_django import conf
from backwave_django.checks.settings import Messages, config_check, import_problems
from backwave_django.conf.config import ADMINS
from backwave_django.jobs.declare.registry import MAIL_TYPE, registry

OURS = "backwave_django.mail.EmailBackend"


@config_check
def check_mail(config: conf.Config) -> Messages:
    """Report an email backend of Backwave whose mail would never be sent."""
    for where, sends, queue in _uses(config):
        if not sends:
            yield checks.Error(
                f"{where} sends mail through jobs, but names no other backend for them.",
                hint='With MAILERS, set the option "using" to the alias of another backend. '
                'Otherwise, set BACKWAVE["MAIL"]["BACKEND"] to one that can be imported.',
                id="backwave.E056",
            )
        used = queue or config.mail.queue or registry.get(MAIL_TYPE).queue
        if used not in config.queues:
            yield checks.Warning(
                f"{where} puts mail in queue {used!r}, but no group serves it.",
                hint=f'Add "{used}" to the QUEUES of a group in BACKWAVE["GROUPS"].',
                id="backwave.W022",
            )


def _uses(config: conf.Config) -> Iterator[tuple[str, bool, str | None]]:
    """Yield (setting, whether it names a real backend, queue) for each use of our mail backend."""
    if django.VERSION >= (6, 1) and hasattr(settings, "MAILERS"):
        mailers: Any = settings.MAILERS
        others = {alias for alias, each in mailers.items() if each.get("BACKEND") != OURS}
        for alias in sorted(mailers.keys() - others):
            options = mailers[alias].get("OPTIONS", {})
            yield (
                f'MAILERS["{alias}"]',
                options.get("using", "default") in others,
                options.get("queue"),
            )
    elif getattr(settings, "EMAIL_BACKEND", None) == OURS:
        backend = config.mail.backend
        yield "EMAIL_BACKEND", backend != OURS and not any(import_problems(backend)), None


@config_check
def check_admins(config: conf.Config) -> Messages:
    """Warn if ``BACKWAVE["ALERTS"]`` is "admins", but ``ADMINS`` is empty."""
    if config.alerts == ADMINS and not settings.ADMINS:
        yield checks.Warning(
            'BACKWAVE["ALERTS"] is "admins", but ADMINS is empty.',
            hint="Add the people who should hear of problems to ADMINS.",
            id="backwave.W023",
        )
