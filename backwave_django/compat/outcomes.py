"""``BACKWAVE["HISTORY"]``, which keeps details of failures out of the database."""

from collections.abc import Sequence

from backwave_django.core.lifecycle.outcomes import Outcome


def strip_failure_details(outcomes: Sequence[Outcome], *, history: str) -> Sequence[Outcome]:
    """Return the outcomes without the failure details that ``history`` excludes.

    ``"detail"`` keeps everything. Other values remove tracebacks, and ``"off"`` also removes error
    messages.
    """
    if history == "detail":
        return outcomes
    blank_fields = {"traceback": "", **({"message": ""} if history == "off" else {})}
    return [
        outcome._replace(failure=outcome.failure and outcome.failure._replace(**blank_fields))
        for outcome in outcomes
    ]
