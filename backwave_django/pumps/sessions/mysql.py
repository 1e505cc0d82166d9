"""Sessions of MySQL and MariaDB, which the server resets when the user logs in again."""

from __future__ import annotations

from typing import TYPE_CHECKING, Any, Final

from backwave_django.pumps.sessions.session import ServerSession

if TYPE_CHECKING:
    from django.db.backends.base.base import BaseDatabaseWrapper

    from backwave_django.pumps.sessions.session import Connect, Parameters

#: Where Django caches the server's version and defaults. Each new connection would ask for them.
_SERVER_DATA: Final = "mysql_server_data"
#: With these, the login is not in the parameters, or the driver runs more than it.
_OTHER_SETUP: Final = frozenset({"read_default_file", "read_default_group", "db", "passwd"})


class MySQLSession(ServerSession):
    """A connection of mysqlclient."""

    def __init__(self, raw: Any, wrapper: BaseDatabaseWrapper, parameters: Parameters) -> None:
        super().__init__(raw, wrapper, parameters)
        self._login = [parameters.get(name, "") for name in ("user", "password", "database")]
        self._of_wrapper = vars(wrapper)
        self._of_driver = dict(vars(raw))

    def lend(self, wrapper: BaseDatabaseWrapper) -> None:
        """Pass on what the last of Django's connections has learned about the server."""
        if _SERVER_DATA in self._of_wrapper:
            vars(wrapper)[_SERVER_DATA] = self._of_wrapper[_SERVER_DATA]
        self._of_wrapper = vars(wrapper)

    def is_alive(self) -> bool:
        """Return whether the server answers."""
        try:
            self.raw.ping()
        except self.raw.Error:
            return False
        return True

    def forget(self) -> bool:
        """Roll back, drop all variables, locks and temporary tables, and set up as the driver."""
        raw, given = self.raw, self.parameters
        raw.change_user(*self._login)
        with raw.cursor() as cursor:
            if command := given.get("init_command"):
                cursor.execute(command)
            # The driver skips this if it believes that nothing has changed.
            collate = f" COLLATE {given['collation']}" if given.get("collation") else ""
            cursor.execute(f"SET NAMES {given['charset']}{collate}")
        if mode := given.get("sql_mode"):
            raw.set_sql_mode(mode)
        return bool(raw.character_set_name() == given["charset"] and vars(raw) == self._of_driver)


def open_mysql(
    wrapper: BaseDatabaseWrapper, connect: Connect, parameters: Parameters
) -> ServerSession:
    """Open a connection. Raises what ``connect`` raises."""
    can_log_in = "user" in parameters and _OTHER_SETUP.isdisjoint(parameters)
    return (MySQLSession if can_log_in else ServerSession)(connect(parameters), wrapper, parameters)
