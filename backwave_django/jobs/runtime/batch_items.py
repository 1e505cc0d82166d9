"""The items of one call, and what its function reports about them.

``core.lifecycle.items`` explains what becomes of these reports. Here, an item's *position* is its
index in the joined list that the function gets.
"""

from collections import Counter
from collections.abc import Callable, Hashable, Sequence
from contextlib import suppress
from functools import cached_property, partial
from reprlib import repr as abbreviate
from typing import Any, Final, NamedTuple
from uuid import UUID

from django.db import connections
lazy from django.db.backends.base.base import BaseDatabaseWrapper

from backwave_django.core.errors import UsageError
from backwave_django.jobs.runtime.testcases import is_only_in_testcase_transaction

#: The function cannot change such items, so they need no second copy.
_IMMUTABLE_TYPES: Final = frozenset({int, str, UUID})


class ItemResults(NamedTuple):
    """The positions of a call's done items, and the error of each failed one."""

    done: set[int]
    errors: dict[int, BaseException]


class _Commit:
    """Tells whether the transaction that is open on a connection has since been committed."""

    def __init__(self, connection: BaseDatabaseWrapper) -> None:
        self.connection = connection
        self.has_happened = False
        connection.on_commit(self)

    def __call__(self) -> None:
        self.has_happened = True


class _DoneReport(NamedTuple):
    """One call of ``ctx.done``. Each item is named by the first position of an equal one."""

    firsts: list[int]
    commits: list[_Commit]


class CallItems:
    """Collects the reports of ``ctx.done`` and ``ctx.fail``, from any of the call's threads.

    ``decode_again`` returns new copies of the ``given`` items, as they were enqueued.
    """

    def __init__(self, given: Sequence[Any], *, decode_again: Callable[[], Sequence[Any]]) -> None:
        self._given = given
        self._decode_again = decode_again
        self._done: list[_DoneReport] = []
        self._errors: dict[int, BaseException] = {}

    @property
    def has_errors(self) -> bool:
        """Whether the function has failed any item."""
        return bool(self._errors)

    def mark_done(self, items: Sequence[object]) -> None:
        """Count ``items`` as done, once the transactions that are open now have committed."""
        firsts = list(map(partial(self._find_first, method="done"), items))
        self._done.append(_DoneReport(firsts, _await_open_transactions()))

    def mark_failed(self, item: object, error: BaseException) -> None:
        """Give ``error`` to all items that equal ``item``, unless they are done or have one."""
        self._errors.setdefault(self._find_first(item, method="fail"), error)

    def collect_results(self) -> ItemResults:
        """Return what has become of the items so far. The function may still be running."""
        results = ItemResults(set(), {})
        if not (self._done or self._errors):
            return results
        done_counts = Counter(first for report in self._list_committed() for first in report.firsts)
        for position, first in enumerate(self._matcher.firsts):
            if done_counts[first] > 0:
                done_counts[first] -= 1
                results.done.add(position)
            elif first in self._errors:
                results.errors[position] = self._errors[first]
        return results

    def _list_committed(self) -> list[_DoneReport]:
        reports = list(self._done)
        # A test's transaction never commits. A callback is still pending in it unless the function
        # has rolled back its savepoint. The harness wraps each callback.
        in_tests = {
            id(getattr(callback, "__wrapped__", callback))
            for connection in {commit.connection for each in reports for commit in each.commits}
            if is_only_in_testcase_transaction(connection)
            for _savepoints, callback, _is_robust in connection.run_on_commit
        }
        return [
            report
            for report in reports
            if all(commit.has_happened or id(commit) in in_tests for commit in report.commits)
        ]

    def _find_first(self, item: object, *, method: str) -> int:
        first = self._matcher.find_first(item)
        if first is None:
            example = f", such as {abbreviate(self._given[0])}" if self._given else ""
            hint = f"pass an item as it was enqueued{example}"
            if method == "done" and isinstance(item, list | tuple | set):
                hint = "to report several items, write ctx.done(*items)"
            raise UsageError(
                f"ctx.{method}() got {abbreviate(item)}, which is not in this call: {hint}"
            )
        return first

    @cached_property
    def _matcher(self) -> _Matcher:
        # The function may have changed its items, and so made different ones equal.
        is_immutable = _IMMUTABLE_TYPES.issuperset(map(type, self._given))
        return _Matcher(self._given, self._given if is_immutable else self._decode_again())


class _Matcher:
    """Finds the first item that was enqueued with the same value as another."""

    def __init__(self, given: Sequence[Any], originals: Sequence[Any]) -> None:
        self._hashable: dict[Hashable, int] = {}
        self._others: list[tuple[Any, int]] = []
        #: For each position, that of the first equal item.
        self.firsts = [self._add(item, position) for position, item in enumerate(originals)]
        self._by_identity = dict(zip(map(id, given), self.firsts, strict=True))

    def find_first(self, item: Any) -> int | None:
        """Return the first position of an item that equals ``item``, or ``None``."""
        if id(item) in self._by_identity:
            return self._by_identity[id(item)]
        with suppress(TypeError, KeyError):
            return self._hashable[item]
        return self._search_unhashable(item)

    def _add(self, item: Any, position: int) -> int:
        with suppress(TypeError):
            return self._hashable.setdefault(item, position)
        if (first := self._search_unhashable(item)) is not None:
            return first
        self._others.append((item, position))
        return position

    def _search_unhashable(self, item: Any) -> int | None:
        return next((first for other, first in self._others if other == item), None)


def _await_open_transactions() -> list[_Commit]:
    """Return a ``_Commit`` for each transaction that is open on this thread."""
    commits = []
    for connection in connections.all(initialized_only=True):
        if is_only_in_testcase_transaction(connection):
            continue
        if connection.in_atomic_block:
            commits.append(_Commit(connection))
        elif connection.connection is not None and not connection.autocommit:
            raise UsageError(
                f"ctx.done() cannot tell when the database {connection.alias!r} commits, because "
                "its autocommit is off: use transaction.atomic() instead"
            )
    return commits
