"""Sentry as the error tracker of attempts. Only a project that uses the SDK loads it."""

import sys
from collections.abc import Callable
from contextlib import AbstractContextManager, nullcontext
from datetime import datetime
from functools import partial

from backwave_django import telemetry
from backwave_django.core.lifecycle.job import LeasedJob
from backwave_django.pumps.reporting.error_tracker import AttemptReporter, ErrorTracker
lazy from backwave_django.pumps.integrations import sentry_attempts


class SentryTracker(ErrorTracker):
    """Gives each attempt its own isolation scope, once the project has initialized the SDK."""

    library = "sentry_sdk"

    def report_attempt(
        self, job: LeasedJob, *, now: datetime, handed_over: str | None
    ) -> AbstractContextManager[AttemptReporter | None]:
        """Return the attempt's isolation scope."""
        if not telemetry.has_sentry():
            return nullcontext()
        return sentry_attempts.sentry_attempt_scope(job, now=now, pump_span=handed_over)

    def capture_process_scope(self) -> Callable[[], object] | None:
        """Pass on the scope that has the tags which the project sets after ``sentry_sdk.init``."""
        scope_class = getattr(sys.modules.get(self.library), "Scope", None)
        if scope_class is None or not hasattr(scope_class, "set_isolation_scope"):
            return None
        return partial(scope_class.set_isolation_scope, scope_class.get_isolation_scope())
