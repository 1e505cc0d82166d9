"""Workers whose processes are all killed at once, as in a container that runs out of memory."""

from collections import Counter
from contextlib import suppress

import psutil
import pytest

from backwave_django.models import Job, Outcome
from tests.release.processes.app import jobs
from tests.release.processes.processes import await_death, descendants_of
from tests.support.waiting import until

pytestmark = pytest.mark.timeout(300)


class Container:
    """Runs a worker, and kills and restarts all its processes if they exceed ``limit`` MB."""

    def __init__(self, runner, *options, **settings):
        self._start = lambda: runner.runpumps(*options, LEASE_DURATION=600, **settings)
        self._worker = self._start()
        self.limit, self.peak, self.kills = float("inf"), 0, 0

    def _pids(self):
        return [self._worker.pid, *descendants_of(self._worker.pid)]

    def megabytes(self):
        total = 0
        for pid in self._pids():
            with suppress(psutil.Error):
                total += psutil.Process(pid).memory_full_info().pss
        return total / 2**20

    def kill(self):
        # No process may live to see another one die.
        for method in (psutil.Process.suspend, psutil.Process.kill):
            for pid in (pids := self._pids()):
                with suppress(psutil.Error):
                    method(psutil.Process(pid))
        for pid in pids:
            await_death(pid)
        self._worker.kill()
        self.kills += 1
        self._worker = self._start()

    def run_until_all_have_ended(self, *, max_kills):
        def watch():
            self.peak = max(self.peak, used := self.megabytes())
            if used > self.limit:
                self.kill()
                assert self.kills <= max_kills
            return not Job.objects.filter(terminal_at=None).exists()

        until(watch, seconds=240)


def count_starts(ledger, container):
    starts = Counter(entry.job_id for entry in ledger.of("start"))
    jobs_by_starts = dict(sorted(Counter(starts.values()).items()))
    print(f"kills: {container.kills}, peak: {container.peak:.0f} MB, starts: {jobs_by_starts}")  # noqa: T201
    return starts


@pytest.mark.parametrize("processes", [1, pytest.param(2, marks=pytest.mark.long)])
def test_job_that_takes_too_much_memory_is_named_and_the_others_succeed(runner, ledger, processes):
    culprit = jobs.hold_memory.enqueue(500)
    harmless = jobs.sleep.enqueue_many([(1.2,)] * 19)
    container = Container(runner, "--processes", str(processes), POOL_SIZE=20 // processes)
    container.limit = 500
    container.run_until_all_have_ended(max_kills=6)
    starts = count_starts(ledger, container)
    assert {each.refresh().state for each in harmless} == {"succeeded"}
    assert max(starts[each.id] for each in harmless) <= 4
    assert culprit.refresh().state == "dead_lettered"
    assert "memory_limit" in Outcome.objects.filter(job_id=culprit.id).latest("id").message
    assert "memory_limit" in culprit.explain()[0].text


@pytest.mark.long
@pytest.mark.parametrize(
    ("count", "room", "max_starts", "max_kills"),
    [(19, 2.5, 3, 2), (200, 2.5, 3, 2), (8, 1.3, 4, 4)],
)
def test_recovery_fits_into_the_container(runner, ledger, *, count, room, max_starts, max_kills):
    jobs.sleep.enqueue_many([(2,)] * count)
    container = Container(runner, POOL_SIZE=count)
    runner.until(lambda: len(ledger.of("start")) == count)
    container.limit = room * container.megabytes()
    container.kill()
    container.run_until_all_have_ended(max_kills=max_kills)
    assert max(count_starts(ledger, container).values()) <= max_starts
    assert Job.objects.filter(state="succeeded", spent=0).count() == count


@pytest.mark.long
def test_thousands_of_async_jobs_recover_in_large_groups(runner, ledger):
    jobs.await_two_kills.enqueue_many([(6,)] * 2000)
    container = Container(runner, POOL_SIZE=2000)
    for starts in (2000, 4000):
        runner.until(lambda: len(ledger.of("start")) >= starts)  # noqa: B023
        container.kill()
    container.run_until_all_have_ended(max_kills=2)
    assert set(count_starts(ledger, container).values()) == {3}
    assert Job.objects.filter(state="succeeded").count() == 2000


@pytest.mark.long
def test_long_jobs_all_run_again_after_two_evictions(runner, ledger):
    jobs.until.enqueue_many([(str(runner.gate),)] * 8)
    container = Container(runner, POOL_SIZE=8)
    for starts in (8, 16):
        runner.until(lambda: len(ledger.of("start")) == starts)  # noqa: B023
        container.kill()
    until(lambda: len(ledger.of("start")) == 24, seconds=90)
    assert not ledger.of("finish")
