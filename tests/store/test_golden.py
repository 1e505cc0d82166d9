"""What PostgreSQL is sent is what was reviewed: the hot statements, as files of SQL.

A pump's turn sends ``report.sql`` and a claim together. With ``BACKWAVE_GOLDEN=renew`` in the
environment, this test writes the files anew.
"""

import os
from pathlib import Path

import pytest

from backwave_django.store.backends import DATABASES
from backwave_django.store.claim.followers_postgresql import LEASE_FOLLOWERS
from backwave_django.store.claim.postgresql import LEASE_JOBS_PER_SUBQUEUE, LEASE_UNLIMITED_JOBS
from backwave_django.store.claim.survey import SELECT_QUEUE_LEVELS
from backwave_django.store.maintenance.heartbeat import (
    RENEW_LEASES,
    SELECT_DRAIN_REQUEST_AND_PEERS,
    SELECT_OWNED_LEASES,
    UPDATE_PUMP_STATUS,
)
from backwave_django.store.report.postgresql import (
    APPLY_LOCKED_SUCCESS,
    APPLY_OUTCOMES,
    APPLY_SUCCESS,
)

GOLDEN = Path(__file__).parent / "golden"
HOT = {
    "claim": (LEASE_UNLIMITED_JOBS,),
    "claim_under_limits": (LEASE_JOBS_PER_SUBQUEUE,),
    "claim_of_followers": (LEASE_FOLLOWERS,),
    "heartbeat": (
        RENEW_LEASES,
        UPDATE_PUMP_STATUS,
        SELECT_OWNED_LEASES.of_table,
        SELECT_DRAIN_REQUEST_AND_PEERS,
    ),
    "report": (APPLY_OUTCOMES,),
    "report_of_one_success": (APPLY_SUCCESS,),
    "report_of_an_atomic_job": (APPLY_LOCKED_SUCCESS,),
    "survey": (SELECT_QUEUE_LEVELS,),
}
RENEW_COMMAND = "BACKWAVE_GOLDEN=renew python -m pytest tests/store/test_golden.py"


@pytest.mark.parametrize("name", HOT)
def test_statement_is_the_one_that_was_reviewed(name: str) -> None:
    texts = [statement.render(DATABASES["postgresql"]).named for statement in HOT[name]]
    sent = "".join(f"{text};\n" for text in texts)
    path = GOLDEN / f"{name}.sql"
    if os.environ.get("BACKWAVE_GOLDEN") == "renew":
        path.write_text(sent, encoding="utf-8")
    assert sent == path.read_text(encoding="utf-8"), (
        f"if this change of {path.name} is meant: {RENEW_COMMAND}"
    )


def test_every_file_is_of_a_statement() -> None:
    assert {path.stem for path in GOLDEN.glob("*.sql")} == set(HOT)
