"""The database servers that tests run on."""

import os
import shutil
from collections.abc import Iterator
from contextlib import contextmanager
from dataclasses import dataclass
from pathlib import Path

from testproject.devmysql import PROGRAMS, WITHOUT_SYNC, PrivateMySQL
from testproject.devpostgres import PrivatePostgres

DISPLAY_NAMES = {
    "sqlite": "SQLite",
    "postgresql": "PostgreSQL",
    "mariadb": "MariaDB",
    "mysql": "MySQL",
}
#: The databases that need no installed program.
BUNDLED_DATABASES = ("sqlite", "postgresql")


@dataclass(frozen=True)
class DatabaseServer:
    """A database server: its ``DATABASE_URL``, and its log file if the tests started it.

    The URL is empty for SQLite.
    """

    url: str
    log: Path | None = None

    def copy_log_to(self, path: Path) -> None:
        if self.log is not None:
            path.parent.mkdir(parents=True, exist_ok=True)
            shutil.copy(self.log, path)


@contextmanager
def database_server(database: str) -> Iterator[DatabaseServer]:
    """Use the server that ``DATABASE_URL`` names if it is of this kind, or start a private one."""
    configured_url = os.environ.get("DATABASE_URL", "")
    if database == "sqlite":
        yield DatabaseServer("")
    elif configured_url.startswith(
        "mysql://" if database in PROGRAMS else ("postgres://", "postgresql://")
    ):
        yield DatabaseServer(configured_url)
    elif database in PROGRAMS:
        # With a file for each table, each TRUNCATE after a test would make a new file.
        settings = WITHOUT_SYNC | {"innodb-file-per-table": "OFF"}
        if os.environ.get("TEST_SNAPSHOT_ISOLATION"):
            settings["innodb-snapshot-isolation"] = "ON"
        with PrivateMySQL(database, settings=settings) as mysql:
            yield DatabaseServer(mysql.create_database("shop"), mysql.log_path)
    else:
        # Without autovacuum, a test's plans do not depend on when it runs.
        with PrivatePostgres(settings={"fsync": "off", "autovacuum": "off"}) as server:
            yield DatabaseServer(server.create_database("shop"), server.log_path)
