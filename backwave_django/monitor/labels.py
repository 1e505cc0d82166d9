"""States, causes and retry policies in words."""

from collections.abc import Iterator
from typing import Final

from django.utils.formats import number_format
from django.utils.text import Truncator
from django.utils.translation import gettext as _
from django.utils.translation import gettext_lazy, ngettext

from backwave_django.core.durations import clamp_seconds_to_duration
from backwave_django.core.lifecycle.interruptions import was_interrupted_too_often
from backwave_django.core.lifecycle.outcomes import OutcomeKind
from backwave_django.core.lifecycle.retries import Retry
from backwave_django.core.lifecycle.states import Cause
from backwave_django.core.signals import GiveUp
from backwave_django.models import Job, Outcome
from backwave_django.models.choices import STATE_CHOICES
from backwave_django.monitor.formats import format_duration

#: A summary has only the start of a long reason. The job's attempts have all of it.
_MAX_REASON_CHARS = 200

CAUSE_LABELS: Final[dict[str, object]] = {
    Cause.SUCCEEDED: gettext_lazy("the job function returned"),
    Cause.FAILED: gettext_lazy("no attempts left"),
    Cause.GAVE_UP: gettext_lazy("failure not retried"),
    Cause.TIMED_OUT: gettext_lazy("timed out, no attempts left"),
    Cause.CRASHED: gettext_lazy("killed its own process"),
    Cause.LAPSED: gettext_lazy("its process died too often"),
    Cause.INTERRUPTED: gettext_lazy("interrupted too often, or must not start twice"),
    Cause.OUTPUT_REFUSED: gettext_lazy("output could not be stored"),
    Cause.EXPIRED: gettext_lazy("deadline passed"),
    Cause.UNDECODABLE: gettext_lazy("payload cannot be decoded"),
    Cause.UNROUTABLE: gettext_lazy("unknown job type, version or arguments"),
    Cause.OPERATOR: gettext_lazy("cancelled by an operator"),
    Cause.PARENT: gettext_lazy("a parent did not succeed"),
    Cause.SUPERSEDED: gettext_lazy("replaced by a job with the same unique key"),
    Cause.JOB: gettext_lazy("cancelled by its own code"),
}

OUTCOME_KIND_LABELS: Final[dict[str, object]] = {
    OutcomeKind.SUCCEEDED: gettext_lazy("succeeded"),
    OutcomeKind.FAILED: gettext_lazy("failed"),
    OutcomeKind.TIMED_OUT: gettext_lazy("timed out"),
    OutcomeKind.GAVE_UP: gettext_lazy("gave up"),
    OutcomeKind.LAPSED: gettext_lazy("lost when its process died"),
    OutcomeKind.CRASHED: gettext_lazy("killed its own process"),
    OutcomeKind.OUTPUT_REFUSED: gettext_lazy("output refused"),
    OutcomeKind.CANCELLED: gettext_lazy("cancelled"),
    OutcomeKind.SNOOZED: gettext_lazy("snoozed"),
    OutcomeKind.RELEASED: gettext_lazy("released"),
    OutcomeKind.UNROUTABLE: gettext_lazy("released, unknown job type, version or arguments"),
    OutcomeKind.UNDECODABLE: gettext_lazy("payload cannot be decoded"),
    OutcomeKind.EXPIRED: gettext_lazy("deadline passed"),
}


#: Causes that have a sentence of their own, which is clearer than the state and the cause.
_ENDING_SENTENCES_BY_CAUSE: Final[dict[str, object]] = {
    Cause.CRASHED: gettext_lazy(
        "The job is dead-lettered because it killed its own process (%(crashed)d times in a row). "
        "Nothing else was running in that process."
    ),
    Cause.LAPSED: gettext_lazy(
        "The job is dead-lettered because the process that ran it was lost %(lost)d times in a "
        "row. If the job runs out of memory, give its type own_process=True and a memory_limit."
    ),
    Cause.INTERRUPTED: gettext_lazy(
        "The job is dead-lettered because it was interrupted, and its job type must not start "
        "twice. Check what it has done before you requeue it."
    ),
    Cause.EXPIRED: gettext_lazy("The job's deadline passed before it could finish."),
    Cause.OPERATOR: gettext_lazy("An operator cancelled the job."),
    Cause.PARENT: gettext_lazy("The job was cancelled because a parent did not succeed."),
    Cause.SUPERSEDED: gettext_lazy("A newer job with the same unique key replaced this one."),
    Cause.JOB: gettext_lazy("The job cancelled itself."),
}


def outcome_label(outcome: Outcome) -> str:
    """Return a label for how an attempt ended and the job's state after it.

    An example is "failed → scheduled".
    """
    kind = outcome_kind_label(outcome.kind)
    # When a batch call fails, its jobs are released to run again in smaller calls. Their outcomes
    # have the call's error, and the ID of its ``leader``.
    if outcome.kind == OutcomeKind.RELEASED and outcome.error_class and outcome.leader:
        kind = _("shared call failed")
    state = state_label(outcome.state)
    return kind if kind == state else f"{kind} → {state}"


def outcome_kind_label(kind: str) -> str:
    """Return the label of an outcome kind.

    A kind that this release does not know is returned as it is stored.
    """
    return str(OUTCOME_KIND_LABELS.get(kind, kind))


def state_label(state: str) -> str:
    """Return the label of a state, or the stored value if this release does not know it."""
    return str(dict(STATE_CHOICES).get(state, state))


def cause_label(cause: str | None) -> str:
    """Return the label of a cause, or the stored value if this release does not know it."""
    return str(CAUSE_LABELS.get(_normalize_stored_cause(cause), cause or ""))


def _normalize_stored_cause(cause: str | None) -> str:
    """Return the current name of a stored cause, or ``""`` if it is unknown.

    Earlier releases stored other names.
    """
    try:
        return Cause(cause or "")
    except ValueError:
        return ""


def describe_how_job_ended(job: Job, last_outcome: Outcome | None) -> str:
    """Return a sentence that says how a job ended.

    If ``last_outcome`` has an error, a second sentence names it.
    """
    if job.state == "succeeded" and job.unique_key and not job.run:
        return _(
            "The job did not run. An earlier job with its unique key succeeded despite being "
            "cancelled, and this job has its output."
        )
    if job.state == "succeeded":
        return _("The job succeeded on attempt %(attempt)d.") % {"attempt": job.spent + 1}
    params = {
        "state": job.get_state_display(),
        "cause": cause_label(job.cause),
        "error": last_outcome.error_class if last_outcome is not None else None,
        "spent": job.spent,
        "crashed": job.crashed,
        "lost": job.lost,
    }
    cause = _normalize_stored_cause(job.cause)
    if was_interrupted_too_often(
        cause=job.cause,
        at_most_once=job.at_most_once,
        interrupted=job.interrupted,
        blamed=job.blamed,
    ):
        params["count"] = job.interrupted
        text = _("The job is dead-lettered because it was interrupted %(count)d times in a row.")
    elif cause in _ENDING_SENTENCES_BY_CAUSE:
        text = str(_ENDING_SENTENCES_BY_CAUSE[cause])
    elif cause in {Cause.FAILED, Cause.TIMED_OUT} and _has_run_out_of_time(job):
        text = ngettext(
            "The job is %(state)s after %(spent)d attempt: its max_age allows no later one.",
            "The job is %(state)s after %(spent)d attempts: its max_age allows no later one.",
            job.spent,
        )
    elif cause in {Cause.FAILED, Cause.TIMED_OUT}:
        text = ngettext(
            "The job is %(state)s after %(spent)d attempt: %(cause)s.",
            "The job is %(state)s after %(spent)d attempts: %(cause)s.",
            job.spent,
        )
    else:
        text = _("The job is %(state)s: %(cause)s.")
    sentence = text % params
    # A crash raises nothing. Its stored error class is only a placeholder.
    if params["error"] and cause != Cause.CRASHED:
        sentence = f"{sentence} {describe_last_error(str(params['error']))}"
    return sentence


def describe_last_error(error_class: str) -> str:
    """Return a sentence that names the exception of a job's last attempt."""
    if error_class == f"{GiveUp.__module__}.{GiveUp.__name__}":
        return _("The job gave up.")
    return _("The last attempt raised %(error)s.") % {"error": error_class}


def add_give_up_reason(summary: str, job: Job, message: str | None) -> str:
    """Return ``summary``, followed by the reason if the job gave up with one.

    ``message`` is the masked message of the job's last error. It is sensitive, so pass it only for
    a user who may see it.
    """
    if job.cause != Cause.GAVE_UP or not message or message == str(GiveUp()):
        return summary
    reason = Truncator(message).chars(_MAX_REASON_CHARS)
    return summary + " " + _("Reason: “%(reason)s”.") % {"reason": reason}


def _has_run_out_of_time(job: Job) -> bool:
    """Return whether the job's ``max_age`` ended its retries while it had attempts left."""
    if job.retry_until is None or job.terminal_at is None or job.spent >= (job.max_attempts or 0):
        return False
    # With attempts left, only ``max_age`` makes a failure final. A timeout is also final if the job
    # type does not retry timeouts, so then the time must really be up.
    return _normalize_stored_cause(job.cause) == Cause.FAILED or job.terminal_at >= job.retry_until


def describe_job_overrides(job: Job) -> Iterator[tuple[str, str]]:
    """Yield the label and value of each per-job retry or timeout override."""
    policy = None if job.own_retry is None else Retry.decode(job.own_retry)
    attempts = job.own_attempts or (policy and policy.max_attempts)
    if attempts is not None:
        yield _("Attempts (this job only)"), str(attempts)
    if policy is not None:
        text = _("%(initial)s, then %(multiplier)s times longer each time, up to %(maximum)s")
        params = {
            "initial": format_duration(policy.initial),
            "multiplier": number_format(f"{policy.multiplier:g}"),
            "maximum": format_duration(policy.maximum),
        }
        yield _("Retry delays (this job only)"), text % params
    if policy is not None and policy.max_age is not None:
        yield _("Retried for (this job only)"), format_duration(policy.max_age)
    if job.own_timeout_seconds is not None:
        timeout = format_duration(clamp_seconds_to_duration(job.own_timeout_seconds))
        yield _("Timeout (this job only)"), timeout
