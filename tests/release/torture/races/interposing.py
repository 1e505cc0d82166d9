"""Forces a race: another party acts just before, or just after, a chosen statement.

A race needs another transaction to commit at one moment out of a thousand. Naming that moment makes
a single try enough.
"""

import re
from collections.abc import Callable, Iterator, Mapping, Sequence
from contextlib import contextmanager
from typing import Any, cast

from backwave_django.core.store_settings import StoreSettings
from backwave_django.store.sql.executor import Executor, Query
from backwave_django.store.sql.statements import Statement
from backwave_django.store.store import DatabaseStore


class InterceptingExecutor:
    """An executor that calls ``callback`` once, at the first statement that matches ``pattern``."""

    def __init__(
        self,
        inner: Executor,
        pattern: str,
        callback: Callable[[], object],
        *,
        after: bool = False,
        settings: StoreSettings | None = None,
    ) -> None:
        self.pattern = pattern
        self._inner = inner
        self._callback: Callable[[], object] | None = callback
        self._after = after
        self._settings = settings or StoreSettings()

    def __getattr__(self, name: str) -> Any:
        return getattr(self._inner, name)

    @property
    def has_fired(self) -> bool:
        """Whether the callback has been called."""
        return self._callback is None

    @property
    def store(self) -> DatabaseStore:
        """A store that runs its statements through this executor."""
        return DatabaseStore(cast("Executor", self), self._settings)

    @contextmanager
    def _intercept(self, statement: Statement[Any]) -> Iterator[None]:
        sql = " ".join(statement.render(self._inner.database).named.split())
        callback = self._callback if re.search(self.pattern, sql) else None
        if callback is None:
            yield
            return
        self._callback = None
        if not self._after:
            callback()
        yield
        if self._after:
            callback()

    def fetch(self, statement: Statement[Any], parameters: Mapping[str, object]) -> list[Any]:
        with self._intercept(statement):
            return self._inner.fetch(statement, parameters)

    def fetch_all(self, *queries: Query) -> list[list[Any]]:
        with self.transaction():
            return [self.fetch(*query) for query in queries]

    def execute(self, statement: Statement[Any], parameters: Mapping[str, object]) -> int:
        with self._intercept(statement):
            return self._inner.execute(statement, parameters)

    def execute_many(
        self, statement: Statement[Any], parameters: Sequence[Mapping[str, Any]]
    ) -> None:
        with self._intercept(statement):
            self._inner.execute_many(statement, parameters)
