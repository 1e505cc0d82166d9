"""``BACKWAVE["HISTORY"]``, which keeps details of failures out of the database."""

from collections.abc import Sequence

from backwave_django.core.lifecycle.outcomes import Outcome


def without_details(outcomes: Sequence[Outcome], *, history: str) -> Sequence[Outcome]:
    """Return the outcomes without tracebacks. With ``"off"``, they lose their messages too."""
    if history == "detail":
        return outcomes
    cut = {"traceback": "", **({"message": ""} if history == "off" else {})}
    return [
        each._replace(failure=each.failure and each.failure._replace(**cut)) for each in outcomes
    ]
