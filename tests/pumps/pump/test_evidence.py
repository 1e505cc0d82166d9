"""What stack samples add to heartbeats."""

from datetime import timedelta

from backwave_django.core.lifecycle.stacks import StackSample
from backwave_django.pumps.attempts.assignment import Assignment
from backwave_django.pumps.pump.evidence import EvidenceCollector
from tests.support.pumps.attempts import T0, build_leased_job


def collect(collector, assignments, *, frames, seconds):
    """Return the stacks of each heartbeat that these samples take."""
    now = T0 + timedelta(seconds=seconds)
    for assignment, text in zip(assignments, frames, strict=True):
        assignment.sample = StackSample(text, now)
    collector.sample(assignments, now=now)
    return list(iter(collector.take_stacks, ()))


def test_unchanged_stack_is_sent_once_a_minute():
    collector, assignments = EvidenceCollector(), [Assignment(build_leased_job("a"))]
    samples = [("a", 0), ("a", 5), ("b", 10), ("b", 69), ("b", 70)]
    sent = [len(collect(collector, assignments, frames=text, seconds=at)) for text, at in samples]
    assert sent == [1, 0, 1, 0, 1]


def test_equal_stacks_share_a_statement_and_the_others_take_turns():
    assignments = [Assignment(build_leased_job("a")) for _ in range(100)]
    frames = [str(number % 25) for number in range(100)]
    heartbeats = collect(EvidenceCollector(), assignments, frames=frames, seconds=0)
    assert [[len(leases) for _, leases in each] for each in heartbeats] == [
        [4] * 10,
        [4] * 10,
        [4] * 5,
    ]
