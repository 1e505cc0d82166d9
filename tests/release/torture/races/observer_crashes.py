"""A pump crashes just before or after it inserts the observer's job for a dead letter."""

from contextlib import suppress

from backwave_django.core.lifecycle.job import NewJob
from backwave_django.core.store_settings import StoreSettings
from backwave_django.jobs.observers import observers
from backwave_django.models import Job
from tests.release.torture.audits.evidence import collect_evidence
from tests.release.torture.audits.reactions import CHECKS
from tests.release.torture.jobs import OBSERVER_WIRE_NAME, tick, work
from tests.release.torture.races.concurrency import open_own_store
from tests.release.torture.races.interposing import InterceptingExecutor
from tests.support.builders import T0, claim_request, failed, new_job, succeeded

SETTINGS = StoreSettings(observers=observers)


class SimulatedCrash(Exception):
    """The pump has died, and its open transaction is rolled back."""


def dead_letter_is_observed_once() -> None:
    """Audit a report whose pump dies before, or after, it has written down the observer's job."""
    for number, after in enumerate((False, True)):
        _report_and_crash(10 * number, after=after)
        _assert_observer_jobs(count=number + 1)
    _fail_observer_jobs()
    _assert_observer_jobs(count=2)


def _report_and_crash(number: int, *, after: bool) -> None:
    with open_own_store(SETTINGS) as store:
        store.enqueue(
            [_build_job(number + 1), _build_job(number + 2), _build_job(number + 3, tick.wire_name)]
        )
        dead, done, unobserved = store.claim(claim_request(), now=T0).jobs
        outcomes = [failed(dead), succeeded(done), failed(unobserved)]
        race = InterceptingExecutor(
            store.executor, r"^INSERT INTO \S*job\S* ", _crash, after=after, settings=SETTINGS
        )
        with suppress(SimulatedCrash):
            race.store.report(outcomes, now=T0)
        assert race.has_fired
        _assert_observer_jobs(count=number // 10)
        store.report(outcomes, now=T0)


def _build_job(number: int, wire_name: str = work.wire_name) -> NewJob:
    return new_job(number, wire_name=wire_name)


def _crash() -> None:
    raise SimulatedCrash


def _fail_observer_jobs() -> None:
    with open_own_store(SETTINGS) as store:
        # Its due time is the database's clock, which is behind that of the tests.
        jobs = store.claim(claim_request("plain"), now=T0).jobs
        assert [job.wire_name for job in jobs] == [OBSERVER_WIRE_NAME, OBSERVER_WIRE_NAME]
        store.report([failed(job) for job in jobs], now=T0)


def _assert_observer_jobs(*, count: int) -> None:
    evidence = collect_evidence([], server_log="")
    assert [violation for check in CHECKS for violation in check(evidence)] == []
    assert Job.objects.filter(wire_name=OBSERVER_WIRE_NAME).count() == count
