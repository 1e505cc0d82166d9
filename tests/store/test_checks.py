"""The table of jobs refuses what the model says, though PostgreSQL has its own wording of that."""

from contextlib import suppress
from itertools import product
from typing import Any

import pytest
from django.core.exceptions import ValidationError
from django.db import IntegrityError, transaction

from backwave_django.models.choices import STATES
from tests.support.factories import T0, JobFactory


@pytest.mark.django_db
def test_table_accepts_the_rows_that_the_model_accepts() -> None:
    rows: list[dict[str, Any]] = [
        {"state": state, "terminal_at": at, "cause": cause}
        for state, at, cause in product([*STATES, "other"], [None, T0], [None, "failed"])
    ]
    rows += [{name: -1} for name in ("run", "spent", "pending_parents")]
    valid, stored = [], []
    for row in rows:
        job = JobFactory.build(**row)
        with suppress(ValidationError):
            job.validate_constraints()
            valid.append(row)
        with suppress(IntegrityError), transaction.atomic():
            job.save()
            stored.append(row)
    assert stored == valid
    assert [row["state"] for row in stored] == STATES
