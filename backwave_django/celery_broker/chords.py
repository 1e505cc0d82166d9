"""How the result backend ``backwave://`` counts a chord's members, and starts or fails its body."""

from contextlib import nullcontext
from functools import partial
from typing import Any, Final
from weakref import WeakValueDictionary

from celery import exceptions, maybe_signature, states
from celery.backends.base import KeyValueStoreBackend
from celery.result import GroupResult, allow_join_result
from kombu.utils.encoding import ensure_bytes

from backwave_django.celery_broker.connections import call_outside_event_loop, jobs_connection
from backwave_django.celery_broker.task_attempts import current_task_attempt
from backwave_django.celery_broker.unreached import (
    fail_chord_body,
    fail_unreached_tasks,
    list_body_steps,
    mark_errbacks_as_called,
)
from backwave_django.core.strings import shorten_with_hash
from backwave_django.jobs.enqueue.owners import current_owner
from backwave_django.logs import SafeLogger
from backwave_django.store import celery_results as tables

logger = SafeLogger("backwave.job")

_CANVASES: Final = {"chain", "chord", "group"}
#: The chords that this process is sending, by their ID and the attempt that sends them, if any.
#: ``set_chord_size`` looks only at the keys. Each value is a weak reference to the body, which
#: Celery keeps until it has sent all members, so an entry needs no explicit removal.
_chords_being_sent: Final[WeakValueDictionary[tuple[str, object], Any]] = WeakValueDictionary()


class ChordBackend(KeyValueStoreBackend):
    """The part of the result backend in which a chord's last member enqueues the chord's body."""

    def apply_chord(self, header_result_args: Any, body: Any, **_options: Any) -> None:
        """Prepare for a chord whose members are about to be sent.

        This saves a header with nested groups, because the body of such a chord gets nested lists.
        """
        group_id, members = header_result_args[:2]
        is_lazy = type(members) not in {list, tuple}  # Celery's lazy list must stay unread.
        if not is_lazy and any(isinstance(member, GroupResult) for member in members):
            self.app.GroupResult(*header_result_args).save(backend=self)
        # If a chord is sent again under the same ID, the members of its last run must not count.
        call_outside_event_loop(partial(tables.restart_ended_chord, shorten_with_hash(group_id)))
        _chords_being_sent[group_id, current_task_attempt.get()] = body

    def set_chord_size(self, group_id: str, chord_size: int) -> None:
        """Set how many members a chord's body waits for, if the caller is sending that chord.

        Celery calls this for any group that it sends as part of a chord, with the size of that
        group. But only the sender of the whole header knows the chord's size. If a group inside a
        member reported its own size under the chord's ID, the body could start too early.
        """
        if (group_id, current_task_attempt.get()) in _chords_being_sent:
            call_outside_event_loop(
                partial(tables.set_chord_size, shorten_with_hash(group_id), chord_size)
            )

    def add_to_chord(self, group_id: str, _result: Any) -> None:
        """Make a chord's body wait for one more member."""
        call_outside_event_loop(partial(tables.increment_chord_size, shorten_with_hash(group_id)))

    def on_chord_part_return(self, request: Any, state: str, result: Any, **_options: Any) -> None:
        """Record that a chord's member ended.

        After the last, enqueue or fail the chord's body.
        """
        # After a failure, Celery also reports a later group or chord of the chain as one member.
        if (
            not (request.group and request.id)
            or getattr(request, "subtask_type", None) in _CANVASES
        ):
            return
        part = tables.ChordPartResult(
            task=shorten_with_hash(request.id),
            position=request.group_index,
            owner=current_owner(),
            value=ensure_bytes(self.encode([request.id, state, self.encode_result(result, state)])),
            has_failed=state in states.PROPAGATE_STATES,
        )
        with tables.transaction():
            end = tables.add_chord_part(shorten_with_hash(request.group), part)
            if state == states.FAILURE:  # Celery calls the member's own errbacks.
                mark_errbacks_as_called(request)
            if end is not None:
                self._finish_chord(request, end)

    def _finish_chord(self, request: Any, end: tables.ChordEnd) -> None:
        """Enqueue the body with the members' results, or fail it if that is not possible."""
        body = maybe_signature(request.chord, app=self.app)
        try:
            # Decoding raises ``ChordError`` if a member has failed, so every chord needs this step.
            results = [self._decode_member_result(value) for value in end.values]
            # That list is flat. If ``apply_chord`` has saved a header with nested groups, the body
            # gets the results in the shape of that header instead.
            if (header := self.restore_group(request.group, cache=False)) is not None:
                with allow_join_result():
                    results = header.join_native(timeout=self.app.conf.result_chord_join_timeout)
            with tables.transaction():
                body.delay(results)
        except Exception as error:
            logger.warning("chord %s failed: %s", request.group, type(error).__name__)
            is_member_error = isinstance(error, exceptions.ChordError)
            reason = (
                error if is_member_error else exceptions.ChordError(f"Callback error: {error!r}")
            )
            # Requeuing a failed member makes the chord end a second time. If it still has a failed
            # member then, the body fails again, but its errbacks have already been called.
            if end.has_failed_again:
                fail_unreached_tasks(self, list_body_steps(body), reason)
            else:
                fail_chord_body(self, request.group, body, reason)

    def _decode_member_result(self, value: bytes) -> Any:
        task_id, state, result = self.decode(value)
        if state in states.PROPAGATE_STATES:
            error = self.exception_to_python(result)
            raise exceptions.ChordError(f"Dependency {task_id} raised {error!r}") from error
        return result

    def _call_task_errbacks(self, *args: Any) -> None:
        # An errback whose query fails must not roll back the end of its chord.
        with tables.transaction() if jobs_connection().in_atomic_block else nullcontext():
            super()._call_task_errbacks(*args)
