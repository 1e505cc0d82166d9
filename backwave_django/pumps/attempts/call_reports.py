"""Sorts the results of a call's items by job, for a ``CallReport``."""

from collections.abc import Hashable, Iterator
from itertools import count

from msgspec.structs import replace

from backwave_django.core.driver import events as e
from backwave_django.core.lifecycle.items import ItemRecord
from backwave_django.core.lifecycle.job import LeasedJob
from backwave_django.jobs.runtime.batch_items import CallItems, ItemResults
from backwave_django.pumps.attempts.batch_arguments import JoinedCall, Member, digest_items
from backwave_django.pumps.clock import Clock
from backwave_django.pumps.reporting.tracebacks import identify_exception


class DistinctErrors:
    """Numbers the errors of a call, so that equal ones are formatted and logged only once."""

    def __init__(self) -> None:
        #: Each distinct error, with the first job that has failed with it.
        self.firsts: list[tuple[LeasedJob, BaseException]] = []
        self._numbers: dict[Hashable, int] = {}

    def add(self, error: BaseException, job: LeasedJob) -> int:
        """Return the position of ``error``, or of an equal one, in ``firsts``."""
        number = self._numbers.setdefault(identify_exception(error), len(self.firsts))
        if number == len(self.firsts):
            self.firsts.append((job, error))
        return number


class InterimReporter:
    """Tells another thread which items a function has done so far, in case it never ends.

    That thread must run none of the author's code, such as ``retry_delay``. So failed items are
    left out, and share the fate of the call.
    """

    def __init__(self, joined: JoinedCall, items: CallItems, clock: Clock) -> None:
        self._joined = joined
        self._items = items
        self._clock = clock
        self._done: set[int] = set()

    def build_if_changed(self) -> e.CallReport | None:
        """Return a report of all done items, unless the previous one had the same."""
        done = self._items.collect_results().done
        if done == self._done:
            return None
        self._done = done
        jobs = iter_job_reports(
            self._joined, ItemResults(done, {}), DistinctErrors(), is_interim=True
        )
        return e.CallReport(tuple(jobs), (), has_progressed=True, finished_at=self._clock.now())


def iter_job_reports(
    joined: JoinedCall, results: ItemResults, errors: DistinctErrors, *, is_interim: bool = False
) -> Iterator[e.JobReport]:
    """Sort the items of each job by their results, leaving out jobs without any."""
    positions = count()
    for member in joined.members:
        done, unreported = [], []
        failed: dict[int, list[int]] = {}
        for index, position in zip(member.pending, positions, strict=False):
            if position in results.done:
                done.append(index)
            elif position in results.errors:
                number = errors.add(results.errors[position], member.job)
                failed.setdefault(number, []).append(index)
            else:
                unreported.append(index)
        if done or failed or member.record:
            yield e.JobReport(
                member.job.lease_id,
                _build_record(joined, member, done, is_interim=is_interim),
                tuple(e.ItemsWithError(tuple(failed[number]), number) for number in failed),
                tuple(unreported),
            )


def _build_record(
    joined: JoinedCall, member: Member, done: list[int], *, is_interim: bool
) -> ItemRecord:
    if earlier := member.record:
        return replace(earlier, done=(*earlier.done, *done), failed=earlier.given_up)
    size = len(member.items)
    # An outcome stores no record for a single item, nor after a success. An interim one may be
    # stored without an outcome.
    if not is_interim and (size == 1 or len(done) == size):
        return ItemRecord("", size, tuple(done))
    digest = member.digest_after_upcast or digest_items(member.job, joined.job_type)
    return ItemRecord(digest, size, tuple(done))
