"""The README's SQLite settings under a burst of jobs that write."""

import re
import threading

import pytest
from django.contrib.auth.models import Group
from django.db import connection, transaction

import backwave_django as backwave
from backwave_django.core.groups import PumpStopConditions
from backwave_django.models import Outcome
from tests.support.paths import ROOT
from tests.support.pumps.running import RunningNode


@backwave.job("readme.write", retry=backwave.Retry(max_attempts=1))
def write(number: int) -> None:
    with transaction.atomic():
        Group.objects.create(name=str(number))
        threading.Event().wait(0.5)


@pytest.mark.cost("long")
@pytest.mark.database("sqlite")
@pytest.mark.django_db(transaction=True)
def test_twenty_jobs_that_hold_the_lock_for_half_a_second_succeed(monkeypatch):
    (lines,) = re.findall(r"(?ms)^DATABASES.*?^}", (ROOT / "README.md").read_text())
    databases = {"default": {}}
    exec(lines, {"DATABASES": databases})  # noqa: S102 - the README's own lines
    monkeypatch.setitem(connection.settings_dict, "OPTIONS", databases["default"]["OPTIONS"])
    write.enqueue_many([(number,) for number in range(20)])
    with RunningNode(stop=PumpStopConditions(when_idle=True), POOL_SIZE=20) as running:
        running.join()
    assert list(Outcome.objects.values_list("kind", flat=True)) == ["succeeded"] * 20
