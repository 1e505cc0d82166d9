"""Keeps an observer from looping for ever on the jobs that it has enqueued itself.

In a *chain*, an observer enqueues a job, is called when that job ends, and enqueues the next one.
A chain must be allowed with ``on_outcome(chain=True)``, and is stopped if it keeps failing.

To recognize a chain, each job passes its ``backwave.observers`` tag on to the jobs that it
enqueues; see ``tags.get_causing_observer_names``. The tag holds *words*, separated by spaces:

- ``next_task`` is the name of an observer that has led to the job. Names contain no slash.
- ``next_task/3/research`` is a count of failures. The observer ``next_task`` has been told of three
  unsuccessful jobs in a row, and the last of them had the job name ``research``.
"""

from typing import Final

from backwave_django.core.lifecycle.observers import OutcomeEvent
from backwave_django.core.lifecycle.states import JobState
from backwave_django.core.signals import GiveUp
from backwave_django.jobs.declare.registry import AnyJobType
from backwave_django.jobs.tags import CAUSING_OBSERVERS_TAG

#: A chain ends once this many of its jobs in a row have not succeeded.
_MAX_FAILURES: Final = 25


def has_caused(observer: AnyJobType, event: OutcomeEvent) -> bool:
    """Return whether an observer has enqueued the job that has ended, directly or indirectly."""
    return not {observer.wire_name, *observer.aliases}.isdisjoint(_read_words(event))


def build_count_tag(observer: AnyJobType, event: OutcomeEvent) -> dict[str, str]:
    """Return the tag for an observer's job: that of the ended job, with the count updated."""
    prefix = f"{observer.wire_name}/"
    words = [word for word in _read_words(event) if not word.startswith(prefix)]
    if failures := _count_failures(observer, event):
        words.append(f"{prefix}{failures}/{event.wire_name}")
    return {CAUSING_OBSERVERS_TAG: " ".join(words)} if words else {}


def check_chain(
    observer: AnyJobType, event: OutcomeEvent, *, is_allowed: bool, is_first_run: bool
) -> None:
    """Raise ``GiveUp`` if an observer must not be told of a job, because it has caused that job.

    ``is_allowed`` is true if the observer has ``chain=True``. This is decided when the observer's
    job starts, so that a requeue follows the current code. The limit on failures applies only to
    the job's first run, so a requeue also continues a chain that has reached it.
    """
    if not has_caused(observer, event):
        return
    if not is_allowed:
        raise GiveUp(
            f"this observer has led to the {event.wire_name} job that it observes: pass "
            "chain=True to on_outcome() to be told of such jobs, and requeue this job; or pass "
            "chain=False to ignore them"
        )
    failures = _count_failures(observer, event)
    if failures >= _MAX_FAILURES and is_first_run:
        raise GiveUp(
            f"the chain has had {failures} unsuccessful jobs in a row: remove the cause, and "
            "requeue this job to continue"
        )


def _count_failures(observer: AnyJobType, event: OutcomeEvent) -> int:
    """Return how many jobs of an observer's chain in a row have not succeeded, up to this one."""
    if event.state == JobState.SUCCEEDED:
        return 0
    for word in _read_words(event):
        if word.startswith(f"{observer.wire_name}/"):
            return int(word.split("/")[1]) + 1
    return 1


def _read_words(event: OutcomeEvent) -> list[str]:
    return str(event.tags.get(CAUSING_OBSERVERS_TAG, "")).split()
