"""The watcher finds what it is there to find: in one look at leases that was made by hand."""

import pytest
from django.utils import timezone

from backwave_django.models import Lease
from backwave_django.store import default_store
from tests.release.torture.audits.lease_watcher import find_snapshot_violations, read_lease_snapshot
from tests.release.torture.jobs import CAPPED_LIMIT, GATEWAY, GATEWAY_LIMIT
from tests.support.builders import T0, claim_request, new_job


def lease(number, *, queue="plain", key=None, run=1, leader=None):
    return (number, f"job-{number}", run, queue, key, 0.0, f"job-{number}", 1, queue, 0.0, leader)


def test_watcher_sees_nothing_wrong_with_leases_within_their_limits():
    rows = [lease(number, queue="capped") for number in range(CAPPED_LIMIT)]
    rows += [lease(10 + number, key=GATEWAY) for number in range(GATEWAY_LIMIT)]
    assert find_snapshot_violations([*rows, lease(99), lease(98, queue="capped", leader=0)]) == []


@pytest.mark.parametrize(
    ("rows", "invariant"),
    [
        ([(None, None, None, None, None, None, "job", 1, "plain", None)], "lease-iff-leased"),
        ([(1, "job", 1, "plain", None, 0.0, None, None, None, 0.0)], "lease-iff-leased"),
        ([lease(1, run=2)], "lease-iff-leased"),
        ([lease(1), (2, *lease(1)[1:])], "no-double-lease"),
        ([lease(n, queue="capped") for n in range(CAPPED_LIMIT + 1)], "limit-never-exceeded"),
        ([lease(n, key=GATEWAY) for n in range(GATEWAY_LIMIT + 1)], "key-limit-never-exceeded"),
    ],
)
def test_watcher_sees_what_must_never_be(rows, invariant):
    assert [found for found, _ in find_snapshot_violations(rows)] == [invariant]


@pytest.mark.django_db(transaction=True)
def test_watcher_reads_the_pumps_stamp_and_the_servers_time():
    default_store().enqueue([new_job(1)])
    default_store().claim(claim_request(), now=T0)
    before = timezone.now().timestamp()
    (row,) = read_lease_snapshot()
    assert row[5] == pytest.approx(Lease.objects.get().acquired_at.timestamp(), abs=0.01)
    assert before - 0.01 < row[9] < timezone.now().timestamp() + 0.01
