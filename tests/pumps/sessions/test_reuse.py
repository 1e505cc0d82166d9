"""How a PostgreSQL connection is reused, for each server and each of the project's choices."""

from itertools import product

import pytest
from django.db import connections

from backwave_django.pumps.sessions.postgresql_sources import PostgresSessionOpener
from backwave_django.store.backends.postgresql.endpoints import verified_session_poolers

COLUMNS = (
    ("direct", "transaction", "session"),
    ("fresh", "persistent"),
    ("unstated", "stated", "verified"),  # whether DIRECT_DATABASE names the alias
    ("plain", "prepares"),
    ("django", "custom"),  # the engine
)
#: The first row that matches applies.
TABLE = """
direct       fresh       *         *         django  reset
direct       fresh       *         *         custom  keep
direct       persistent  *         *         django  reset ping
direct       persistent  *         *         custom  keep ping
*            fresh       *         prepares  *       PREPARED
*            fresh       verified  *         *       POOLER
session      fresh       *         *         *       POOLER
transaction  fresh       *         *         *       keep ping same-settings
transaction  persistent  verified  *         *       keep ping take-turns
transaction  persistent  *         *         *       keep ping
session      persistent  stated    *         django  UNVERIFIED_POOLER
session      persistent  verified  *         django  reset ping take-turns
session      persistent  *         *         *       keep ping take-turns
"""


def look_up(case):
    for row in map(str.split, TABLE.strip().splitlines()):
        if all(cell in {"*", value} for cell, value in zip(row, case, strict=False)):
            return row[len(case) :]
    raise LookupError(case)


def describe(policy):
    if policy.obstacle:
        return [policy.obstacle.name]
    flags = {
        "reset" if policy.reset else "keep": True,
        "ping": policy.pings,
        "same-settings": policy.needs_same_settings,
        "take-turns": policy.occupies_session,
    }
    return [name for name, is_set in flags.items() if is_set]


@pytest.mark.slow
@pytest.mark.database("postgresql")
@pytest.mark.parametrize("server", COLUMNS[0])
@pytest.mark.django_db
def test_real_connections_follow_the_table(server, use_pooler, set_up, settings, request):
    request.addfinalizer(verified_session_poolers.clear)
    if server != "direct":
        use_pooler(mode=server)
    for case in product([server], *COLUMNS[1:]):
        _, mode, statement, driver, engine = case
        settings.BACKWAVE = {"DIRECT_DATABASE": None if statement == "unstated" else "default"}
        verified_session_poolers.clear()
        verified_session_poolers.update(["default"] if statement == "verified" else [])
        set_up(OPTIONS={"prepare_threshold": 5 if driver == "prepares" else None})
        opener = PostgresSessionOpener(
            "default", is_persistent=mode == "persistent", may_reset=engine == "django"
        )
        wrapper = connections.create_connection("default")
        parameters = wrapper.get_connection_params()
        for _ in range(2):  # The first connection may only examine the server.
            session = opener.open(wrapper, wrapper.get_new_connection, parameters)
            session.raw.close()
        assert describe(session._policy) == look_up(case), case
