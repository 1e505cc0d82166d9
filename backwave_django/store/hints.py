"""Wake-up notifications (hints) that a job may be due. Correctness never depends on them.

Pumps of this process are notified immediately when the transaction commits. Other processes receive
a NOTIFY. Each NOTIFY takes a lock that is shared by the whole server. So after one for a queue, a
process sends no other for ``HINT_THROTTLE_WINDOW``. A pump that was notified polls once more after
that moment, which covers the suppressed ones.

A hint can also ask a pump not to wait for its next settle sweep. That request alone is never sent
by NOTIFY. It leaves the process only as a field in a new job's hint.

The store calls the ``announce_*`` functions inside its transactions. Pumps subscribe to ``hub``.
"""

import json
import threading
import time
from collections import Counter
from collections.abc import Callable, Iterable, Iterator
from contextlib import contextmanager
from functools import lru_cache
from typing import Any, Final, Literal, NamedTuple

from backwave_django.core.bounds import (
    HINT_THROTTLE_WINDOW,
    MAX_CONCURRENCY_LIMIT,
    MAX_PRIORITY,
    MIN_PRIORITY,
)
from backwave_django.logs import SafeLogger
from backwave_django.store.sql.faults import database_errors
from backwave_django.store.sql.session import Session
from backwave_django.store.sql.statements import Statement

logger = SafeLogger("backwave.store")

#: The channel of NOTIFY. Each database has its own channels, so one name serves all projects.
CHANNEL: Final = "backwave"
#: The prefix of the payload that a process sends to itself, to find out whether hints arrive.
_PROBE_PREFIX: Final = '{"probe": '
#: PostgreSQL refuses a payload of 8,000 bytes.
_MAX_PAYLOAD_BYTES: Final = 7_999
_VALID_PRIORITIES: Final = range(MIN_PRIORITY, MAX_PRIORITY + 1)


class Hint(NamedTuple):
    """A wake-up notification: jobs may be due in ``queue`` (``None``: any) at ``priority``.

    A higher priority is more urgent. ``cancel`` means instead that a running job may have to stop.
    """

    queue: str | None
    priority: int = 0
    cancel: bool = False
    #: How many jobs may have become due.
    jobs: int = 1
    #: Whether to run the settle sweep early; see ``SettleHinted``. If so, ``jobs`` may be 0.
    settle: Literal["urgent", "soon"] | None = None


#: The hint for an unknown queue. The number of jobs is unknown too, so it has the largest one,
#: which wakes every pump.
ANY_QUEUE_HINT: Final = Hint(None, jobs=MAX_CONCURRENCY_LIMIT)


def encode_hint(hint: Hint) -> str:
    """Return a wake-up notification as the payload of a PostgreSQL ``NOTIFY``."""
    if hint.cancel:
        return '{"cancel": true}'
    fields = {"q": hint.queue, "p": hint.priority, "n": hint.jobs}
    payload = json.dumps(fields | {"settle": True} if hint.settle else fields)
    # ``decode_hint`` reads an empty object as a hint for all queues.
    return payload if len(payload) <= _MAX_PAYLOAD_BYTES else "{}"


def build_probe_payload(token: str) -> str:
    """Return the payload of a NOTIFY that only tests delivery to its own sender."""
    return f'{_PROBE_PREFIX}"{token}"}}'


def is_probe(payload: str) -> bool:
    """Return whether a ``NOTIFY`` payload only tests delivery, and announces no job."""
    return payload.startswith(_PROBE_PREFIX)


@lru_cache(maxsize=256)
def decode_hint(payload: str) -> Hint:
    """Parse a ``NOTIFY`` payload as a wake-up notification. An invalid one wakes all queues.

    Any database role may send a NOTIFY, so this accepts every string.
    """
    try:
        fields = json.loads(payload)
    except ValueError, RecursionError:
        return ANY_QUEUE_HINT
    if not isinstance(fields, dict):
        return ANY_QUEUE_HINT
    if fields.get("cancel") is True:
        return Hint(None, cancel=True)
    queue = fields.get("q")
    priority = fields.get("p")
    jobs = fields.get("n", 1)
    if isinstance(queue, str) and isinstance(priority, int) and priority in _VALID_PRIORITIES:
        jobs = jobs if isinstance(jobs, int) else MAX_CONCURRENCY_LIMIT
        return Hint(queue, priority, jobs=jobs, settle="soon" if "settle" in fields else None)
    return ANY_QUEUE_HINT


class HintHub:
    """Passes wake-up notifications to this process's pumps, and throttles those to others.

    Safe to use from any thread. ``clock`` returns monotonic seconds.
    """

    def __init__(self, *, clock: Callable[[], float] = time.perf_counter) -> None:
        self._clock = clock
        self._lock = threading.Lock()
        self._listeners: tuple[Callable[[Hint], object], ...] = ()
        self._last_sent_at: dict[tuple[str, str | None, str | None], float] = {}

    @property
    def has_listeners(self) -> bool:
        """Whether anything in this process would receive a notification."""
        return bool(self._listeners)

    def subscribe(self, listener: Callable[[Hint], object]) -> Callable[[], None]:
        """Call ``listener`` with each wake-up notification. Return a function that stops this.

        ``listener`` runs on the thread that committed, so it must only queue the notification.
        """
        with self._lock:
            self._listeners = (*self._listeners, listener)

        def unsubscribe() -> None:
            with self._lock:
                self._listeners = tuple(other for other in self._listeners if other is not listener)

        return unsubscribe

    def publish(self, hint: Hint) -> None:
        """Pass a wake-up notification to this process's listeners.

        Their errors are only logged.
        """
        for listener in self._listeners:
            try:
                listener(hint)
            except Exception:
                logger.exception("a listener for notifications failed on %r", hint)

    def should_broadcast(self, using: str, hint: Hint) -> bool:
        """Return whether to notify other processes.

        Hints for one queue are throttled to one per ``HINT_THROTTLE_WINDOW``. Cancel requests are
        not.
        """
        sent_at = self._last_sent_at.get((using, hint.queue, hint.settle))
        return (
            hint.cancel
            or sent_at is None
            or self._clock() - sent_at >= HINT_THROTTLE_WINDOW.total_seconds()
        )

    def record_sent(self, using: str, hint: Hint) -> None:
        """Record that a queue's wake-up notification was sent, which starts its throttling."""
        self._last_sent_at[using, hint.queue, hint.settle] = self._clock()


#: The hub of this process.
hub: Final = HintHub()


def announce_due_jobs(
    session: Session, levels: Iterable[tuple[str, int]], *, may_need_sweep: bool = False
) -> None:
    """Notify pumps after the commit that jobs are due.

    ``levels`` has one pair of queue and priority for each job, and higher priorities are more
    urgent. Jobs ``may_need_sweep`` if their parents could end before the commit.
    """
    hints = [
        Hint(queue, priority, settle="soon" if may_need_sweep else None)
        for queue, priority in levels
    ]
    if hints and session.hints:
        _send_on_commit(session, hints)


def announce_jobs_in_any_queue(session: Session) -> None:
    """Notify pumps after the commit that a job may be due in any queue."""
    if session.hints:
        _send_on_commit(session, [ANY_QUEUE_HINT])


def announce_cancel_request(session: Session) -> None:
    """Notify pumps after the commit that a running job was asked to stop."""
    if session.hints:
        _send_on_commit(session, [Hint(None, cancel=True)])


def request_early_sweep(session: Session, *, is_urgent: bool) -> None:
    """Ask this process's pumps for a settle sweep after the commit, even without ``HINTS``."""
    if hub.has_listeners:  # Otherwise, the callback would only show up in a project's tests.
        hint = Hint(None, jobs=0, settle="urgent" if is_urgent else "soon")
        session.executor.on_commit(lambda: hub.publish(hint))


class _SendHintsCallback:
    """A commit callback that sends wake-up notifications.

    More may be added until the commit.
    """

    def __init__(self, session: Session, hints: list[Hint]) -> None:
        self._session = session
        self.hints = Counter(hints)

    def __call__(self) -> None:
        postponed = self._session.get_state(_PostponedHints).jobs
        # Inside ``postpone_due_hints``, hints about due jobs are only counted, and sent later.
        if postponed is not None:
            for hint in list(self.hints):
                if hint.queue is not None and hint.settle is None:
                    postponed[hint.queue, hint.priority] += self.hints.pop(hint)
        # Throttling lets only a queue's first hint through to other processes. So each hint carries
        # the number of jobs of its whole queue.
        jobs_per_queue: Counter[str | None] = Counter()
        for hint, count in self.hints.items():
            jobs_per_queue[hint.queue] += count
        hints = [
            pending._replace(jobs=max(pending.jobs, jobs_per_queue[pending.queue]))
            for pending in self.hints
        ]
        _broadcast_hints(self._session, hints)


def _send_on_commit(session: Session, hints: list[Hint]) -> None:
    """Send wake-up notifications at the commit.

    Each distinct one is sent once, however many jobs it covers.
    """
    callback = session.executor.last_commit_callback()
    if isinstance(callback, _SendHintsCallback):
        callback.hints.update(hints)
    else:
        session.executor.on_commit(_SendHintsCallback(session, hints))


class _PostponedHints:
    """The due jobs that a session has not announced yet, or ``None`` if it announces at once."""

    jobs: Counter[tuple[str, int]] | None = None


@contextmanager
def postpone_due_hints(session: Session) -> Iterator[Counter[tuple[str, int]]]:
    """Count the jobs that become due by queue and priority, and announce them after the block.

    The caller subtracts those that it has claimed itself, so that no pump wakes up in vain.
    """
    postponed = session.get_state(_PostponedHints)
    jobs = postponed.jobs = Counter()
    try:
        yield jobs
    finally:
        postponed.jobs = None
        announce_due_jobs(session, jobs.elements())


def _broadcast_hints(session: Session, hints: Iterable[Hint]) -> None:
    for hint in hints:
        hub.publish(hint)
    notify = session.database.notify
    if notify is not None:
        using = session.executor.using
        for hint in hints:
            if hub.should_broadcast(using, hint):
                _send_notify(session, notify, hint)


def _send_notify(session: Session, notify: Statement[Any], hint: Hint) -> None:
    try:
        session.executor.fetch(notify, {"channel": CHANNEL, "payload": encode_hint(hint)})
    except database_errors() as error:
        # The jobs are committed, so this error must not reach the caller.
        logger.warning("could not notify other processes, their pumps will poll: %s", error)
    else:
        hub.record_sent(session.executor.using, hint)
