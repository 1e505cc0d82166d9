"""procrastinate, on its Django integration."""

import os
import sys
from collections.abc import Callable, Sequence
from contextlib import suppress

from django.db import connection, transaction
from procrastinate.contrib.django import app
from procrastinate.exceptions import AlreadyEnqueued

from testproject.bench import bodies
from testproject.bench.contestants import protocol
from testproject.bench.contestants.async_peers import run_body


async def _orm(number: int) -> None:
    await run_body("orm", number)


async def _mail(number: int) -> None:
    await run_body("mail", number)


_FUNCTIONS: dict[str, Callable[..., object]] = {**bodies.BODIES, "await": bodies.await_answer}
# Without a suffix, procrastinate itself runs the synchronous functions on threads.
if os.environ["BENCH_CONTESTANT"] != "procrastinate":
    _FUNCTIONS |= {"orm": _orm, "mail": _mail}
TASKS = {
    name: app.task(name=f"bench.{name}", queue="bench")(body) for name, body in _FUNCTIONS.items()
}


def _defer_unique(key: str) -> None:
    # A duplicate violates a constraint, so only a savepoint keeps the request's transaction usable.
    with suppress(AlreadyEnqueued), transaction.atomic():
        TASKS["noop"].configure(queueing_lock=key).defer(number=0)


def _defer_in_line(key: str) -> None:
    TASKS["noop"].configure(lock=key).defer(number=0)


_KEYED_CALLS = {"unique": _defer_unique, "line": _defer_in_line}


class Contestant(protocol.Contestant):
    """``procrastinate worker``, jobs kept after success as by default."""

    vendors = ("postgresql",)
    keyed_calls = _KEYED_CALLS

    def prepare(self) -> None:
        """Its migrations were all there is to do."""

    def clear(self) -> None:
        """Empty the tables."""
        with connection.cursor() as cursor:
            cursor.execute("TRUNCATE procrastinate_jobs, procrastinate_workers CASCADE")

    def enqueue(self, body: str, number: int) -> None:
        """Defer one job."""
        TASKS[body].defer(number=number)

    def enqueue_many(self, body: str, numbers: Sequence[int]) -> bool:
        """Defer a batch."""
        TASKS[body].batch_defer(*[{"number": number} for number in numbers])
        return True

    def worker(self, *, slots: int) -> list[str]:
        """The documented command."""
        manage = [sys.executable, "testproject/manage.py", "procrastinate", "worker"]
        return [*manage, "--concurrency", str(slots)]

    def unfinished(self) -> int:
        """Jobs that wait or run."""
        with connection.cursor() as cursor:
            cursor.execute(
                "SELECT count(*) FROM procrastinate_jobs WHERE status IN ('todo', 'doing')"
            )
            return int(cursor.fetchone()[0])
