"""The conditions that keep a running pump from starting the jobs of a dump restored under it.

``pg_restore`` loads tables in any order, so the jobs may be there while the environment's row is
not. But it adds a table's primary key only after its rows, which tells a database without a name
from one whose name is still to come. ``mysqldump`` writes the environment before the jobs, and
SQLite's file is copied as a whole.

``store.environment`` explains environments.
"""

from typing import Final

from backwave_django.store.sql.session import Session

#: The database belongs to another environment than the parameter ``environment``.
IS_FOREIGN: Final = "EXISTS (SELECT 1 FROM {environment} e WHERE e.name <> %(environment)s)"
#: The database belongs to this environment, or it is certain that it belongs to none.
IS_OWN: Final = f"NOT {IS_FOREIGN} AND {{environment_is_loaded}}"


def environment_sql_parameters(session: Session) -> dict[str, str]:
    """Return the parameter for these conditions."""
    return {"environment": session.settings.environment or ""}
