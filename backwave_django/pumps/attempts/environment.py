"""What jobs inherit from the process that runs them.

A job starts as a request on a new thread does: with the project's settings, and without the context
variables of other code. Django keeps this state per thread or per context:

================================  ==============================================================
the script prefix                 ``FORCE_SCRIPT_NAME``, which ``django.setup()`` sets only for
                                  the main thread
language, time zone and URLconf   ``LANGUAGE_CODE``, ``TIME_ZONE`` and ``ROOT_URLCONF``, which
                                  Django falls back on by itself
caches and task backends          created on first use; see ``scope``
database connections              see ``pumps.sessions``
================================  ==============================================================

Celery's prefork pool runs its tasks on the thread that has started the process. So in that pool,
jobs inherit what that thread has set up, such as a receiver of ``worker_process_init``. Each
attempt gets a copy, so it still cannot affect the next one.
"""

import decimal
from collections.abc import Callable
from contextvars import copy_context
from functools import partial

from django import urls
from django.conf import settings
from django.utils import timezone, translation

from backwave_django.jobs.declare.registry import registry
from backwave_django.pumps.reporting.error_tracker import ErrorTracker


class InheritedEnvironment:
    """The state that the jobs of a process start with."""

    def __init__(self) -> None:
        self._setters: list[Callable[[], object]] = []

    def capture(self, error_tracker: ErrorTracker) -> None:
        """Remember the state that jobs inherit.

        Call it on the thread that started the process, after Celery's signals.
        """
        setters: list[Callable[[], object]] = []
        # This condition means that the process belongs to Celery's prefork pool.
        if registry.source is not None and registry.source.get_prefork_settings() is not None:
            setters += [partial(variable.set, value) for variable, value in copy_context().items()]
            # Django's variables are tied to the thread that has set them.
            setters += [
                partial(urls.set_script_prefix, urls.get_script_prefix()),
                partial(urls.set_urlconf, urls.get_urlconf()),
                partial(timezone.activate, timezone.get_current_timezone()),
                partial(_activate_language, translation.get_language()),
            ]
        if restore_scope := error_tracker.capture_process_scope():
            setters.append(restore_scope)
        self._setters = setters

    def apply_to_current_context(self) -> None:
        """Set up the current context, which is a new one for a worker thread or an async job."""
        if settings.FORCE_SCRIPT_NAME is not None:
            urls.set_script_prefix(settings.FORCE_SCRIPT_NAME)
        if self._setters:
            for setter in self._setters:
                setter()
            # The decimal context is mutable, so an inherited one must be copied.
            decimal.setcontext(decimal.getcontext().copy())


def _activate_language(language: str | None) -> None:
    if language is None:
        translation.deactivate_all()
    else:
        translation.activate(language)
