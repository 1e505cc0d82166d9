from collections.abc import Iterator
from datetime import datetime
from typing import Any

import pytest

import backwave_django as backwave
from backwave_django.jobs.each import querysets
from backwave_django.store import default_store
from backwave_django.testing import Harness
from tests.support.rows import START, own_schedules, visit_table

__all__ = ["own_schedules", "visit_table"]


@pytest.fixture
def harness(own_schedules: None) -> Iterator[Harness]:
    with Harness(now=START, virtual_now=True) as opened:
        yield opened


@pytest.fixture
def small_pages(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(querysets, "PAGE_SIZE", 2)


@pytest.fixture
def ran() -> list[tuple[int, datetime]]:
    return []


@pytest.fixture
def note(own_schedules: None, ran: list[tuple[int, datetime]]) -> Any:
    """Return a job type that notes its row and the time in ``ran``."""

    @backwave.job("rows.note")
    def note(visit_id: int) -> None:
        ran.append((visit_id, default_store().clock()))

    return note
