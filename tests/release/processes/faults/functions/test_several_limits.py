"""Three limits under three pumps that are killed, and holds from each kind of job."""

from itertools import accumulate

import pytest

from backwave_django.models import Job, Lease
from backwave_django.models.queue import Hold
from tests.release.processes.faults import jobs
from tests.support.waiting import until


def peak(spans):
    changes = sorted(change for start, end in spans for change in ((start, 1), (end, -1)))
    return max(accumulate(step for _at, step in changes))


def test_peaks_under_three_pumps_with_kills(runner, ledger):
    """Prints the peaks: run it with ``-s``."""
    keys = {h.id: ["vendor"] for h in jobs.call_vendor.enqueue_many([()] * 30)}
    for customer in range(5):
        for handle in jobs.charge.enqueue_many([(customer,)] * 20):
            keys[handle.id] = ["vendor", "rate", f"customer {customer}"]
    pumps = [runner.start_pump_and_wait(POOL_SIZE=4) for _ in range(3)]
    for finished in (20, 50, 80):
        until(lambda count=finished: len(ledger.of("finish")) >= count)
        victim = pumps.pop(0)
        victim.kill()
        pumps.append(runner.start_pump_and_wait(POOL_SIZE=4))
    until(lambda: not Job.objects.exclude(state="succeeded").exists())
    ends = {(end.job_id, end.run): end.at for end in ledger.of("finish")}
    spans: dict[str, list] = {}
    for start in ledger.of("start"):
        # A killed function has no end in the ledger, but it has certainly run at its start.
        end = ends.get((start.job_id, start.run), start.at + 0.001)
        for key in keys[start.job_id]:
            spans.setdefault(key, []).append((start.at, end))
    starts = peak((start, start + 1) for start, _end in spans.pop("rate"))
    peaks = {key: peak(each) for key, each in sorted(spans.items())}
    print(f"peaks: {peaks}, starts in a second: {starts}")  # noqa: T201
    assert 3 <= peaks.pop("vendor") <= 5
    assert max(peaks.values()) == 2
    # The rate counts claims, and the functions of the vendor's 5 places may begin a little later.
    assert starts <= 2 * 20 + 5


@pytest.mark.parametrize("refused", [jobs.refused_async, jobs.refused_apart])
def test_hold_reaches_the_database_from_the_loop_and_from_a_process(runner, refused):
    first, _second = refused.enqueue_many([(7,), (7,)])
    runner.start_pump_and_wait(POOL_SIZE=4)
    until(lambda: first.refresh().state == "dead_lettered")
    other = refused.enqueue(8)
    until(lambda: other.refresh().state == "dead_lettered")
    assert {*Hold.objects.values_list("key", flat=True)} == {"ground.shop:7", "ground.shop:8"}
    assert (Job.objects.get(state="scheduled").run, Lease.objects.count()) == (0, 0)
