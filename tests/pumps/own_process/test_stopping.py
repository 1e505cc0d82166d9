"""The steps with which a pump ends a job's process, on a clock that the test moves."""

from datetime import timedelta
from types import SimpleNamespace
from unittest import mock

from backwave_django.pumps.own_process import stopping


def test_slow_search_for_programs_leaves_an_aborted_process_its_time_for_the_stack(monkeypatch):
    clock = SimpleNamespace(now=0.0, perf_counter=lambda: clock.now)

    def search_a_busy_machine(_pid):
        clock.now += 2
        return []

    monkeypatch.setattr(stopping, "time", clock)
    monkeypatch.setattr(stopping, "find_descendants", search_a_busy_machine)
    signals = SimpleNamespace(timed_out=True, cancel_reason=None)
    assignment, process = SimpleNamespace(signals=signals, timeout_sample=None), mock.Mock()
    stopper = stopping.ProcessStopper(
        assignment, process, timeout=timedelta(seconds=1), is_hard_limit=True
    )
    stopper.take_due_steps()  # The process ignores this request to halt.
    clock.now = 1
    stopper.take_due_steps()
    clock.now += 0.4
    stopper.take_due_steps()
    assert (process.abort.call_count, process.kill.call_count) == (1, 0)
    clock.now += 0.2
    stopper.take_due_steps()
    assert (process.abort.call_count, process.kill.call_count) == (1, 1)
