"""Generated histories of moves, deletes, kills, outages and deploys, against a plain model.

No run is enqueued twice, and none is lost without being counted as missed.
"""

from collections import Counter
from datetime import datetime, time, timedelta
from itertools import count
from random import Random  # noqa: TID251 - seeded
from zoneinfo import ZoneInfo

import pytest
from django.db import transaction
from django.db.models import F

import backwave_django as backwave
from backwave_django.jobs.each import querysets
from backwave_django.jobs.schedules import schedules
from backwave_django.models import Job, Schedule
from backwave_django.store import default_store
from backwave_django.store.schedules import walks
from backwave_django.testing import Harness
from tests.support.rows import DAY, HOUR, MINUTE, START, Visit, active, deploy

STEPS = 40
ZONES = ["UTC", "Asia/Tokyo", "America/New_York", "Pacific/Kiritimati", "Pacific/Pago_Pago"]


class KilledError(Exception):
    """The walk's worker has died."""


class History:
    """What both kinds share. A *run* is a row with a time."""

    def __init__(self, seed, harness, patch):
        self.random = Random(seed)  # noqa: S311 - no secret
        self.harness = harness
        self.names = count()
        self.name = "first"
        self.ran = Counter()
        #: The runs whose rows have stood unchanged since the last complete walk.
        self.steady = set()
        self.before_write = None
        self.job = self.declare_job()
        enqueue, drop = walks.enqueue, walks._drop_closed_owners

        def enqueue_or_die(session, jobs):
            enqueue(session, jobs)
            if self.is_mortal and self.random.random() < 0.5:
                raise KilledError

        def interleave(session, steps):
            action, self.before_write = self.before_write, None
            if action:
                action()
            return drop(session, steps)

        patch.setattr(walks, "enqueue", enqueue_or_die)
        patch.setattr(walks, "_drop_closed_owners", interleave)
        self.is_mortal = False

    def play(self):
        self.deploy()
        self.walk()
        actions = [self.add] * 3 + [self.change] * 3 + [self.walk, self.wait] * 4
        actions += [
            self.work,
            self.work,
            self.remove,
            self.kill,
            self.race,
            self.deploy,
            self.purge,
        ]
        for _ in range(STEPS):
            self.random.choice(actions)()
        self.walk()
        self.work()
        assert set(self.ran.values()) <= {1}

    def start_walk(self):
        store = default_store()
        schedule = schedules.following_rows()[self.name]
        walks.Walk(store, schedule, walks.read_schedule(store, self.name)).run()

    def kill(self):
        self.is_mortal = True
        try:
            self.start_walk()
        except KilledError:
            return
        finally:
            self.is_mortal = False
        self.check_walk()

    def walk(self):
        self.start_walk()
        self.check_walk()

    def race(self):
        """Let a row change, and another walk and the workers finish, before a walk writes."""
        self.before_write = lambda: (self.change(), self.walk(), self.work())
        self.walk()
        self.before_write = None

    def work(self):
        self.harness.run_until_idle()

    def wait(self):
        pause = self.random.choice([MINUTE, MINUTE, 4 * MINUTE, HOUR, 7 * HOUR, 2 * DAY])
        self.harness._clock.move_to(self.harness.now + pause)

    def purge(self):
        Job.objects.filter(state="succeeded").delete()

    def pick(self):
        pk = self.random.choice([0, *Visit.objects.order_by("pk").values_list("pk", flat=True)])
        self.steady = {run for run in self.steady if run[0] != pk}
        return Visit.objects.filter(pk=pk)

    def remove(self):
        rows = self.pick()
        if self.random.random() < 0.2:
            rows.delete()
        else:
            rows.update(is_active=~F("is_active"))

    def store(self, cron=None, **options):
        if self.random.random() < 0.4:
            self.name = f"name {next(self.names)}"
        deploy(self.job, cron, name=self.name, **options)

    def read_arguments(self, job):
        return tuple(self.job.decode(job.payload, 1).kwargs.values())

    def count_missed(self):
        return sum(Schedule.objects.values_list("skipped", flat=True))


class HistoryWithAt(History):
    def __init__(self, *arguments):
        super().__init__(*arguments)
        self.serial = count(1)
        self.floor = START - 100 * DAY
        self.surely_missed, self.perhaps_missed = set(), set()

    def declare_job(self):
        @backwave.job("rows.history")
        def job(visit_id, starts_at, ctx=backwave.context()):
            assert active().filter(pk=visit_id, starts_at=starts_at).exists()
            assert ctx.scheduled_for <= self.harness.now < ctx.deadline
            self.ran[visit_id, starts_at] += 1

        return job

    def new_time(self):
        hours = self.random.choice([-9, -2, 0, 0, 1, 2, 5, 20])
        return self.harness.now + hours * HOUR + timedelta(seconds=next(self.serial))

    def add(self):
        Visit.objects.create(starts_at=self.new_time())

    def change(self):
        self.pick().update(starts_at=self.new_time())

    def deploy(self):
        self.shift = self.random.choice([-6 * HOUR, -HOUR, HOUR, 6 * HOUR])
        self.within = self.random.choice([2 * MINUTE, HOUR, 6 * HOUR])
        shift = {"after" if self.shift.days >= 0 else "before": abs(self.shift)}
        self.store(at="starts_at", within=self.within, fields=["starts_at"], **shift)

    def check_walk(self):
        now = self.harness.now
        runs = [(self.read_arguments(job), job.state) for job in Job.objects.all()]
        standing = Counter(run for run, state in runs if state in {"scheduled", "expired"})
        assert set((standing + self.ran).values()) <= {1}
        had_job = {*self.ran, *(run for run, _state in runs)}
        waiting = set()
        for run in active().values_list("pk", "starts_at"):
            opens = run[1] + self.shift
            if run[1] <= self.floor or run in standing or run in self.ran:
                continue
            if now < opens:
                waiting.add(run)
            elif now < opens + self.within:
                assert run in self.perhaps_missed, "a row in its window has no job"
            else:
                self.perhaps_missed.add(run)
                if run in self.steady and run not in had_job:
                    self.surely_missed.add(run)
        missed = self.count_missed() - sum(state == "expired" for _run, state in runs)
        assert len(self.surely_missed) <= missed <= len(self.perhaps_missed)
        self.steady = waiting
        self.floor = max(self.floor, min(now - self.shift - self.within, now))

    def kill(self):
        late = active().filter(starts_at__lte=self.harness.now - self.shift - self.within)
        self.perhaps_missed |= set(late.values_list("pk", "starts_at"))
        super().kill()


class HistoryWithCron(History):
    walked_at = START
    #: A row that moves east may find that its new zone has had the day's run.
    moved = frozenset()

    def declare_job(self):
        @backwave.job("rows.history")
        def job(visit_id, zone, ctx=backwave.context()):
            assert active().filter(pk=visit_id).exists()
            self.ran[visit_id, ctx.scheduled_for.astimezone(ZoneInfo(zone)).date()] += 1

        return job

    def add(self):
        Visit.objects.create(zone=self.random.choice(ZONES))

    def change(self):
        rows = self.pick()
        self.moved = self.moved | set(rows.values_list("pk", flat=True))
        rows.update(zone=self.random.choice(ZONES))

    def deploy(self):
        self.store("0 9 * * *", timezone=F("zone"), fields=["zone"])

    def check_walk(self):
        now = self.harness.now
        enqueued = Counter(self.ran)
        for job in Job.objects.exclude(state="succeeded"):
            pk, zone = self.read_arguments(job)
            enqueued[pk, job.scheduled_for.astimezone(ZoneInfo(zone)).date()] += 1
        assert set(enqueued.values()) <= {1}
        for pk, zone in active().values_list("pk", "zone"):
            day = (now.astimezone(ZoneInfo(zone)) - 9 * HOUR).date()
            is_due = datetime.combine(day, time(9), ZoneInfo(zone)) > self.walked_at
            if is_due and pk not in self.moved:
                assert (pk, day) in enqueued, "a row has lost its run"
        assert self.count_missed() == 0
        self.walked_at = now


def play(kind, seeds, monkeypatch):
    monkeypatch.setattr(querysets, "PAGE_SIZE", 2)
    for seed in seeds:
        with transaction.atomic(), monkeypatch.context() as patch:
            with Harness(now=START, schedules=False) as harness:
                try:
                    kind(seed, harness, patch).play()
                except AssertionError as error:
                    error.add_note(f"in history {seed}")
                    raise
            transaction.set_rollback(True)


@pytest.mark.slow
@pytest.mark.parametrize("kind", [HistoryWithAt, HistoryWithCron])
def test_a_few_histories(own_schedules, monkeypatch, kind):
    play(kind, [0, 1, 2, 144, 339], monkeypatch)  # The last two change the name twice in an outage.


@pytest.mark.long
@pytest.mark.parametrize("first", [100, 200, 300])
@pytest.mark.parametrize("kind", [HistoryWithAt, HistoryWithCron])
def test_many_histories(own_schedules, monkeypatch, kind, first):
    play(kind, range(first, first + 50), monkeypatch)
