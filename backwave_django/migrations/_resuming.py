"""Lets ``migrate`` resume any of our migrations after it was interrupted.

MySQL and MariaDB commit each schema change, so a second run finds some of them made. It skips a
statement that fails for that reason. Looking at the schema first would not do: the server may still
be running the statement of a client that was killed.

The initial migration is left alone, because tables that it finds may be those of another release.

After an interrupted first ``migrate``, the user has to drop our tables, and delete our rows from
``django_migrations``.
"""

from collections.abc import Callable
from typing import Any, Final

from django.db import DatabaseError
from django.db.migrations import Migration
from django.db.migrations.state import ProjectState

from backwave_django.migrations._tables import run_deferred_statements

#: MySQL's errors for a table, a column and an index that exist already.
_ALREADY_EXISTS: Final = frozenset({1050, 1060, 1061})
#: Its errors for a column, an index or a check that is gone already.
_ALREADY_DROPPED: Final = frozenset({1091, 3821})


def make_resumable(migration: Migration) -> None:
    """Change this instance of a migration, so that no migration's author has to think of it."""
    apply = migration.apply

    def apply_resumably(
        state: ProjectState, editor: Any, *args: Any, **kwargs: Any
    ) -> ProjectState:
        with editor.connection.execute_wrapper(_skip_if_done):
            state = apply(state, editor, *args, **kwargs)
            # With deferred statements, Django would record the migration only after its commit.
            run_deferred_statements(editor)
        return state

    if not migration.initial:
        migration.apply = apply_resumably


def _skip_if_done(execute: Callable[..., object], *args: Any) -> object:
    try:
        return execute(*args)
    except DatabaseError as error:
        if error.args and error.args[0] in _ALREADY_EXISTS | _ALREADY_DROPPED:
            return None
        raise
