"""The table is true in a pump, also for the options that a harness ignores."""

from contextlib import closing

import pytest

from backwave_django.pumps.own_process.client import OwnProcessRunner
from tests.release.option_pairs.ways import WAYS, run_all_options
from tests.support.pumps.running import RunningNode
from tests.support.waiting import until


def run(is_done):
    queues = ["critical", "default", "mail"]
    with (
        closing(OwnProcessRunner(started_by_runpumps=False)) as processes,
        RunningNode(name="default", own_processes=processes, QUEUES=queues, POOL_SIZE=8),
    ):
        until(is_done)


@pytest.mark.django_db(transaction=True)
@pytest.mark.parametrize("way", [*WAYS, "stored", "without"])
@pytest.mark.long
def test_each_option_works_or_is_refused(way, admin_client, monkeypatch, database_url):
    monkeypatch.setenv("DJANGO_SETTINGS_MODULE", "tests.release.option_pairs.settings")
    monkeypatch.setenv("DATABASE_URL", database_url)
    monkeypatch.setenv("PAIRS_WAY", way)
    marks, expected = run_all_options(
        way, client=admin_client, run=run, pass_time=lambda: None, has_pump=True
    )
    assert marks == expected
