from collections import deque

import pytest

from backwave_django.core.driver import commands as c
from backwave_django.core.lifecycle.trials import TrialStage
from backwave_django.core.limits.rates import Rate
from backwave_django.core.limits.refunds import Charge
from tests.support.core import drivers as d

ASYNC = frozenset({"shop.pack"})


class Pump:
    """A driver whose store has these jobs, and gives each request for trials the same answer."""

    def __init__(self, *jobs, answer=None, charges=None, **settings):
        self.driver = d.new_driver(pool_size=len(jobs), max_claim_batch=len(jobs), **settings)
        self.unclaimed, self.answer, self.heartbeat = jobs, answer, d.heartbeat_returned()
        self.commands, self.charges = [], charges or {}
        self.send(d.TICK, 0)

    def send(self, event, seconds):
        self._process(deque([event]), seconds)
        self._process(deque([d.IDLE]), seconds)

    def _process(self, events, seconds):
        while events and not self.driver.has_stopped:
            commands = self.driver.step(events.popleft(), now=d.at(seconds))
            self.commands += commands
            events += [self._answer(each) for each in commands if isinstance(each, c.StoreCommand)]

    def _answer(self, command):
        if isinstance(command, c.Claim):
            jobs, self.unclaimed = self.unclaimed, ()
            return d.claimed(*jobs, charges=self.charges if jobs else {})
        if isinstance(command, c.StartTrials) and self.answer:
            return self.answer
        return self.heartbeat if isinstance(command, c.Heartbeat) else d.empty_result_for(command)

    def sent(self, kind):
        return [command for command in self.commands if isinstance(command, kind)]

    @property
    def started(self):
        return [job.job_id.int for command in self.sent(c.Execute) for job in command.jobs]

    @property
    def processes(self):
        return sum(len(command.own_process) for command in self.sent(c.Execute))

    @property
    def released(self):
        outcomes = [each for command in self.sent(c.Report) for each in command.outcomes]
        assert not any(each.is_interruption for each in outcomes)
        return {each.job_id.int: each.due_at for each in outcomes if each.kind == "released"}


@pytest.mark.parametrize(
    ("count", "lost", "settings", "at_once", "processes"),
    [
        (200, 1, {}, 8, 8),
        (200, 2, {}, 4, 4),
        (20, 3, {}, 1, 0),
        (20, 4, {}, 1, 1),
        (200, 3, {}, 25, 0),
        (20, 1, {"on_loop": ASYNC}, 20, 0),
        (20, 2, {"on_loop": ASYNC}, 8, 8),
        (400, 2, {"on_loop": ASYNC}, 50, 0),
        (20, 3, {"on_loop": ASYNC}, 1, 1),
        (20, 5, {"on_loop": ASYNC}, 1, 0),
        (20, 1, {"own_process": ASYNC}, 20, 20),
        (20, 3, {"own_process": ASYNC}, 1, 1),
    ],
)
def test_the_more_losses_the_fewer_run_at_once(count, lost, settings, at_once, processes):
    pump = Pump(*d.jobs(*range(count), lost=lost), **settings)
    assert (len(pump.started), pump.processes) == (at_once, processes)


def test_other_jobs_start_at_once_and_the_least_suspicious_go_first():
    pump = Pump(d.job(1, lost=3), d.job(2, lost=1), d.job(3))
    assert pump.started == [3, 2]
    pump.send(d.attempt_succeeded(3), 0.1)
    assert pump.started == [3, 2]
    pump.send(d.attempt_succeeded(2), 0.2)
    assert pump.started == [3, 2, 1]
    report, trial = pump.sent(c.Report | c.StartTrials)[-2:]
    assert (report, trial.request.stage) == (d.report(2), TrialStage.RUNNING_ALONE)


def test_fewer_first_trials_run_at_once_after_some_were_lost():
    pump = Pump(*d.jobs(*range(8), lost=2), *d.jobs(*range(8, 20), lost=1))
    assert pump.started == [8, 9, 10, 11]


def test_waiting_suspects_keep_their_slots_and_leases():
    pump = Pump(*d.jobs(1, 2, lost=3))
    pump.send(d.TICK, 20)
    assert [each.request.waiting for each in pump.sent(c.StartTrials)] == [(d.lease(1), d.lease(2))]
    assert (len(pump.sent(c.Claim)), pump.sent(c.Heartbeat)[-1]) == (1, d.heartbeat(1, 2))
    assert pump.driver.wake_at == d.at(20.5)


@pytest.mark.parametrize(("lost", "at_once", "processes"), [(1, 8, 20), (2, 4, 4)])
def test_long_jobs_do_not_run_one_after_another_after_evictions(lost, at_once, processes):
    pump = Pump(*d.jobs(*range(30), lost=lost))
    pump.send(d.TICK, 29)
    assert len(pump.started) == at_once
    pump.send(d.TICK, 30)
    assert (len(pump.started), pump.processes) == (30, processes)


def test_wait_keeps_its_length_if_the_clock_is_set_back():
    pump = Pump(*d.jobs(*range(5), lost=2))
    pump.send(d.TICK, -100)
    pump.send(d.TICK, -70)
    assert len(pump.started) == 5


def test_suspects_behind_a_long_lone_trial_are_postponed_for_at_most_an_hour():
    pump = Pump(*d.jobs(1, 2, lost=3))
    pump.send(d.TICK, 30)
    pump.unclaimed = d.jobs(3, lost=1)
    pump.send(d.TICK, 1000)
    assert (pump.started, pump.released) == ([1], {2: d.at(60), 3: d.at(1300)})
    pump.unclaimed = d.jobs(4, lost=3)
    pump.send(d.TICK, 3600)
    assert pump.started == [1, 4]


def test_suspect_waits_for_another_pumps_trial_but_not_for_long():
    pump = Pump(d.job(1, lost=3), answer=d.trials_returned(blocked_since=d.T0))
    pump.send(d.TICK, 29)
    assert (pump.started, pump.released) == ([], {})
    pump.send(d.TICK, 30)
    assert (pump.started, pump.released) == ([], {1: d.at(60)})


def test_refused_suspect_keeps_its_due_time():
    pump = Pump(d.job(1, lost=1), answer=d.trials_returned(refused=(d.lease(1),)))
    assert (pump.started, pump.released) == ([], {1: d.T0})


def test_waiting_suspects_never_start_once_lost_cancelled_or_shut_down():
    pump = Pump(*d.jobs(1, 2, 3, 4, lost=3))
    pump.heartbeat = d.heartbeat_returned(lost=[2], cancelled=[3])
    pump.send(d.TICK, 20)
    assert pump.released == {3: d.T0}
    pump.send(d.DRAIN, 21)
    pump.send(d.attempt_succeeded(1), 22)
    assert (pump.started, pump.released) == ([1], {3: d.T0, 4: d.T0})
    assert pump.driver.has_stopped


def test_suspect_waits_for_at_most_half_of_the_time_until_its_deadline():
    pump = Pump(*d.jobs(*range(10), lost=1, deadline=d.at(20)), d.job(10, lost=1))
    pump.send(d.TICK, 9)
    assert len(pump.started) == 8
    pump.send(d.TICK, 10)
    assert pump.started == list(range(10))


def test_suspect_is_not_postponed_past_its_deadline():
    pump = Pump(*d.jobs(1, 2, lost=3, deadline=d.at(50)))
    pump.send(d.TICK, 30)
    assert (pump.started, pump.released) == ([1], {2: d.at(40)})


def test_suspects_that_have_waited_start_no_faster_than_their_rate():
    charge = Charge("vendor", Rate.parse("2/second"), d.T0)
    charges = {d.lease(number): (charge,) for number in range(8, 14)}
    pump = Pump(*d.jobs(*range(14), lost=1), charges=charges)
    for number in range(8):
        pump.send(d.attempt_succeeded(number), 10)
    assert pump.started[8:] == [8, 9]
    pump.send(d.TICK, 11)
    assert pump.started[8:] == [8, 9, 10, 11]
