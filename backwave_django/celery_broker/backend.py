"""The result backend ``backwave://``."""

import threading
import time
from collections.abc import Callable, Iterable, Iterator, Sequence
from datetime import timedelta
from functools import partial
from typing import Any, Final

from celery import exceptions, states
from kombu.utils.encoding import ensure_bytes

from backwave_django.celery_broker.apps import MissingRedisClient, require_setting
from backwave_django.celery_broker.chords import ChordBackend
from backwave_django.celery_broker.connections import call_outside_event_loop, call_with_reconnect
from backwave_django.celery_broker.results import patch_result_backend, try_defer_result_to_pump
from backwave_django.celery_broker.unreached import fail_unreached_tasks
from backwave_django.core.strings import shorten_with_hash
from backwave_django.jobs import ports
from backwave_django.jobs.enqueue.owners import current_owner
from backwave_django.store import celery_results as tables

_FIRST_POLL_SECONDS: Final = 0.01


class Backend(ChordBackend):
    """Stores Celery's results in the jobs' database."""

    client = MissingRedisClient()
    is_backwave = True
    supports_native_join = True
    supports_autoexpire = True
    supports_result_compression = True
    supports_failure_expires = True

    def __init__(self, *args: Any, **kwargs: Any) -> None:
        require_setting("CELERY_RESULT_BACKEND")
        super().__init__(*args, **kwargs)
        patch_result_backend(self)

    def get(self, key: bytes) -> bytes | None:
        """Return the stored result under ``key``, or ``None``."""
        return self.mget([key])[0]

    def mget(self, keys: Sequence[bytes]) -> list[bytes | None]:
        """Return the value of each key, or ``None``."""
        names = [shorten_with_hash(key) for key in keys]
        stored = call_with_reconnect(partial(tables.read_stored_values, names))
        return [stored.get(name) for name in names]

    def set(self, key: bytes, value: bytes | str, state: str | None = None) -> None:
        """Store a result under ``key``.

        The result of a successful task is never overwritten.
        """
        failure_expires = (
            self.app.conf.get("result_failure_expires") if state == states.FAILURE else None
        )
        seconds = self.expires if failure_expires is None else self.prepare_expires(failure_expires)
        name = shorten_with_hash(key)
        data = ensure_bytes(value)
        is_final = state == states.SUCCESS
        keep_for = timedelta(seconds=float(seconds)) if seconds else None
        # If possible, the pump stores a final result on the task's behalf.
        if not (is_final and try_defer_result_to_pump(name, data, keep_for=keep_for)):
            call_with_reconnect(
                partial(
                    tables.write_value,
                    name,
                    data,
                    is_final=is_final,
                    keep_for=keep_for,
                    owner=current_owner(),
                )
            )

    def delete(self, key: bytes) -> None:
        """Delete the stored result under ``key``."""
        call_with_reconnect(partial(tables.delete_value, shorten_with_hash(key)))

    def cleanup(self) -> None:
        """Delete the results that have expired."""
        call_outside_event_loop(lambda: tables.purge_expired(now=ports.get_ports().now()))

    def _store_result(
        self, task_id: str, result: Any, state: str, traceback: Any = None, **kwargs: Any
    ) -> Any:
        # The base class first reads the stored state, so as not to overwrite a success. Here, the
        # write itself checks that.
        meta = self._get_result_meta(result, state, traceback, kwargs.get("request"))
        meta["task_id"] = task_id
        self.set(self.get_key_for_task(task_id), self.encode(meta), state)
        return result

    def wait_for_pending(
        self, result: Any, timeout: float | None = None, *, callback: Any = None, **options: Any
    ) -> Any:
        """Wait for the end of a task, and return its value or raise its exception."""
        self._ensure_not_eager()
        ((_task_id, meta),) = self.get_many([result.id], timeout, **options)
        if meta["status"] != states.SUCCESS and options.get("on_interval"):
            options["on_interval"]()  # Raises the error of a chord's member, as Redis does.
        result._maybe_set_cache(meta)  # noqa: SLF001 - as each backend does
        return result.maybe_throw(propagate=options.get("propagate", True), callback=callback)

    def get_many(
        self,
        task_ids: Iterable[str],
        timeout: float | None = None,
        *,
        interval: float | None = None,
        on_message: Callable[[Any], object] | None = None,
        on_interval: Callable[[], object] | None = None,
        **_options: Any,
    ) -> Iterator[tuple[str, Any]]:
        """Yield the results of tasks as they end.

        Polls often at first, then every ``interval``.
        """
        last_values: dict[str, bytes | None] = dict.fromkeys(task_ids)
        started_at = time.perf_counter()
        delay = _FIRST_POLL_SECONDS
        # Waiting for this event is only a way to sleep.
        never_set = threading.Event()
        while True:
            yield from self._poll_results_once(last_values, on_message)
            if not last_values:
                return
            if on_interval:
                on_interval()
            remaining = delay if timeout is None else started_at + timeout - time.perf_counter()
            if remaining <= 0:
                raise exceptions.TimeoutError("The operation timed out.")
            never_set.wait(min(delay, remaining))
            delay = min(delay * 1.5, interval or 0.5)

    def _poll_results_once(
        self, last_values: dict[str, bytes | None], on_message: Callable[[Any], object] | None
    ) -> Iterator[tuple[str, Any]]:
        """Read the results of the tasks in ``last_values`` once.

        Each task that has ended is removed, and yielded with its metadata. For the others, the dict
        keeps the value that was read, so that ``on_message`` hears of each change only once.
        """
        values = self.mget([self.get_key_for_task(task_id) for task_id in last_values])
        for task_id, value in zip(tuple(last_values), values, strict=True):
            if value is not None and value != last_values[task_id]:
                last_values[task_id] = value
                meta = self.decode_result(value)
                if on_message is not None:
                    on_message(meta)
                if meta["status"] in states.READY_STATES:
                    del last_values[task_id]
                    yield task_id, meta

    def mark_as_failure(  # noqa: PLR0917 - Celery's signature
        self,
        task_id: str,
        exc: BaseException,
        traceback: Any = None,
        request: Any = None,
        store_result: bool = True,  # noqa: FBT001, FBT002 - Celery's
        call_errbacks: bool = True,  # noqa: FBT001, FBT002 - Celery's
        state: str = states.FAILURE,
    ) -> None:
        """Store a task's failure, and fail all that would have followed it."""
        super().mark_as_failure(
            task_id, exc, traceback, request, store_result, call_errbacks, state
        )
        # Celery keeps the rest of a chain in reverse order, with the next task last.
        steps = getattr(request, "chain", None) or ()
        fail_unreached_tasks(self, steps[::-1], exc, stores_results=store_result)
