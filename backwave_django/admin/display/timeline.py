"""The diagram of one job: how long it waited and ran, attempt by attempt."""

from collections.abc import Iterator
from datetime import datetime, timedelta
from math import log10
from typing import Final

from django.utils.translation import gettext as _
from msgspec import Struct

from backwave_django import monitor
from backwave_django.admin.display.cells import STATE_ICONS
from backwave_django.admin.display.graph import (
    BOX_HEIGHT,
    BOX_PADDING_WIDTH,
    CHAR_WIDTH,
    Diagram,
    make_box,
)
from backwave_django.core.lifecycle.outcomes import ATTEMPT_USING_KINDS, OutcomeKind
from backwave_django.core.lifecycle.states import JobState
from backwave_django.models import Outcome

#: The maximum number of attempts in a diagram.
MAX_ATTEMPTS_SHOWN: Final = 8
#: Lines grow with the length of a wait: by this much for a wait ten times as long.
LINE_LENGTH_PER_TENFOLD_WAIT: Final = 16
#: The vertical positions of the labels above a line, and of the boxes below them.
LABEL_HEIGHT: Final = 12
TOP_MARGIN: Final = 6
#: What is added to each line, so that its label does not touch the boxes.
_LINE_PADDING: Final = 16
#: The distance from a line up to its label.
_LABEL_OFFSET: Final = 6
#: The space that keeps the outline of a box inside the diagram.
_OUTLINE_MARGIN: Final = 2


class TimelineAttempt(Struct, frozen=True):
    """One attempt in the diagram: how long the job waited before it, and how long it ran."""

    waited: timedelta
    ran: timedelta
    state: JobState
    title: str


def draw_attempts_timeline(detail: monitor.JobDetail, *, clock: datetime) -> Diagram | None:
    """Return the timeline of a job's last attempts.

    From left to right, each attempt is a line for the time that the job waited, and then a box for
    the time that it ran. Returns ``None`` if the job has no attempts, or has durable waits.
    """
    segments = list(_iter_attempt_segments(detail, clock))
    if not segments or any(step.is_wait for step in detail.saved.steps):
        return None
    boxes = []
    lines = []
    texts = []
    x = 1.0
    for segment in segments[-MAX_ATTEMPTS_SHOWN:]:
        waited = monitor.format_duration(segment.waited)
        ran = monitor.format_duration(segment.ran)
        label_length = len(waited) * CHAR_WIDTH
        scaled_length = LINE_LENGTH_PER_TENFOLD_WAIT * log10(1 + segment.waited.total_seconds())
        length = max(label_length, scaled_length) + _LINE_PADDING
        width = len(ran) * CHAR_WIDTH + BOX_PADDING_WIDTH
        middle = TOP_MARGIN + LABEL_HEIGHT + BOX_HEIGHT / 2
        horizontal_svg_path = f"M{x:g} {middle:g}H{x + length:g}"
        lines.append((horizontal_svg_path, "done"))
        texts.append((f"{x + length / 2:g}", f"{middle - _LABEL_OFFSET:g}", waited))
        labels = (STATE_ICONS[segment.state], ran, segment.title)
        kind = segment.state.replace("_", "-")
        boxes.append(make_box((x + length, TOP_MARGIN + LABEL_HEIGHT, width), kind, labels))
        x += length + width
    return Diagram(
        width=f"{x + _OUTLINE_MARGIN:g}",
        height=f"{TOP_MARGIN + LABEL_HEIGHT + BOX_HEIGHT + _OUTLINE_MARGIN}",
        boxes=tuple(boxes),
        lines=tuple(lines),
        texts=tuple(texts),
        cut=len(segments) > MAX_ATTEMPTS_SHOWN,
    )


def _iter_attempt_segments(detail: monitor.JobDetail, clock: datetime) -> Iterator[TimelineAttempt]:
    """Yield the attempts that have run, the oldest first, and then the running one, if any."""
    waiting_since = detail.job.created_at
    for attempt in reversed(detail.attempts):
        outcome = attempt.outcome
        ran = attempt.ran_for
        if ran is None or outcome.started_at is None:
            continue  # the job ended without running
        yield TimelineAttempt(
            waited=max(outcome.started_at - waiting_since, timedelta(0)),
            ran=ran,
            state=_display_state_for_outcome(outcome),
            title=_("Attempt %(number)d: %(result)s")
            % {"number": outcome.attempt, "result": monitor.outcome_label(outcome)},
        )
        waiting_since = outcome.finished_at
    if detail.lease is not None:
        started_at = detail.lease.acquired_at
        title = monitor.state_label(JobState.LEASED)
        yield TimelineAttempt(
            max(started_at - waiting_since, timedelta(0)),
            clock - started_at,
            JobState.LEASED,
            title,
        )


def _display_state_for_outcome(outcome: Outcome) -> JobState:
    """Return the job state whose colour and icon the timeline uses for this attempt."""
    if outcome.kind == OutcomeKind.SUCCEEDED:
        return JobState.SUCCEEDED
    failed = outcome.kind in ATTEMPT_USING_KINDS or outcome.state == JobState.DEAD_LETTERED
    return JobState.DEAD_LETTERED if failed else JobState.SCHEDULED
