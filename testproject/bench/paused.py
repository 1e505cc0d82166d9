"""What the jobs of a paused type cost the rest of their queue."""

from django.utils import timezone

from backwave_django import Actor, operations
from backwave_django.models import Job
from backwave_django.models.queue import JobTypePause, ParkedJob
from testproject.bench.ours.jobs import TYPES
from testproject.bench.states import drained, settle, time_claims
from testproject.bench.workloads import Bench

#: The types that are paused: one without limit keys, and one with 50,000.
_PAUSED = {"plain": "noop", "keyed": "keys_50000"}


def paused_type(bench: Bench, *, paused: int) -> dict[str, float]:
    """The rate of orm jobs behind ``paused`` jobs of a paused type, relative to an empty queue.

    ``parking`` is the ratio while the pump is still postponing those jobs, and ``parked`` after.
    """
    found: dict[str, float] = {}
    for kind, body in _PAUSED.items():
        _clear(bench)
        alone = found[f"{kind}_alone_rate"] = _rate(bench)
        _clear(bench)
        bench.fill(body, paused)
        name = TYPES[body].wire_name
        operations.pause_job_type(name, actor=Actor(name="bench"), now=timezone.now())
        found[f"{kind}_parking"] = _rate(bench) / alone
        while ParkedJob.objects.count() < paused:
            time_claims(count=20)
        Job.objects.exclude(wire_name=name).filter(state="succeeded").delete()
        found[f"{kind}_parked"] = _rate(bench) / alone
    _clear(bench)
    return found


def _rate(bench: Bench) -> float:
    bench.fill("orm", bench.jobs)
    settle()
    return drained(bench, bench.jobs, fill=False)


def _clear(bench: Bench) -> None:
    bench.contestant.clear()
    JobTypePause.objects.all().delete()
    ParkedJob.objects.all().delete()
