"""Random system states for testing alerts.

Each state has several queues that look unhealthy but are not, and at most one real fault.
"""

from datetime import timedelta
from random import Random  # noqa: TID251 - seeded
from typing import Any, NamedTuple

from django.utils import timezone

from backwave_django.core.lifecycle.attempt_counts import ALL_TIME
from backwave_django.core.lifecycle.leases import PUMP_DIED_MESSAGE, PUMP_FINISHING_MESSAGE
from backwave_django.store import default_store
from tests.support import factories as f

MINUTE, HOUR = timedelta(minutes=1), timedelta(hours=1)


class ExpectedAlert(NamedTuple):
    """A severe alert that a state must raise, and a substring of its text."""

    code: str
    words: str


class Scenario:
    """One worker group with its own queue and pumps.

    Each public method of a subclass writes the rows of one scenario.
    """

    def __init__(self, name: str, rng: Random, settings: dict[str, Any]) -> None:
        self.name, self.rng, self.settings = name, rng, settings
        self.now = timezone.now()
        self.type = f"{name}.work"
        self.long_time = rng.uniform(2, 30) * HOUR
        settings["GROUPS"][name] = {"QUEUES": [name]}

    def add_pump(self, **values):
        defaults = {"group": self.name, "queues": [self.name], "pool_size": self.rng.randint(1, 3)}
        times = {"started_at": self.now - 2 * self.long_time, "seen_at": self.now, "call_rate": 1}
        return f.PumpFactory(**defaults | times | values)

    def add_pumps(self, **values):
        return [self.add_pump(**values) for _ in range(self.rng.randint(1, 2))]

    def add_due_jobs(self, since=None, **values):
        at = self.now - (self.long_time if since is None else since)
        defaults = {"queue": self.name, "wire_name": "other.work", "due_at": at, "created_at": at}
        if "limit_key" not in values and self.rng.random() < 0.3:
            defaults["share"] = "tenant"
        f.JobFactory.create_batch(self.rng.randint(1, 3), **defaults | values)

    def add_running_job(self, pump, since, job=None, **values):
        defaults = {"state": "leased", "run": 1, "queue": self.name, "wire_name": self.type}
        row = f.JobFactory(**defaults | (job or {}))
        times = {"acquired_at": self.now - since, "expires_at": self.now + HOUR}
        return f.LeaseFactory(job=row, pump_id=pump.pk, limit_key=row.limit_key, **times | values)

    def fill_all_slots(self, since, job=None, pump=None, **values):
        pumps = self.add_pumps(**pump or {})
        return [
            self.add_running_job(p, since, job, **values) for p in pumps for _ in range(p.pool_size)
        ]

    def add_skipping_schedule(self, reason, **values):
        skips = {"skipped": 40, "last_skipped_at": self.now, "last_skip_reason": reason}
        rule = {"cron": "*/10 * * * *", "next_at": self.now + HOUR, "wire_name": self.type}
        f.ScheduleFactory(name=self.name, queue=self.name, **rule | skips | values)
        return {"schedule": self.name, "scheduled_for": self.now - self.long_time}

    def add_late_schedule(self, lateness):
        rule = {"cron": "*/10 * * * *", "next_at": self.now - lateness, "catch_up": "coalesce"}
        f.ScheduleFactory(name=self.name, queue=self.name, wire_name=self.type, **rule)

    def window(self, opens_in):
        begins = self.now + opens_in
        return f"{begins:%H:%M}-{begins + 3 * HOUR:%H:%M} UTC"

    def add_ended_pump(self, ago, lived=MINUTE, **values):
        end = self.now - ago
        times = {"started_at": end - lived, "seen_at": end, "stopped_at": end}
        return self.add_pump(**{"health": "halted", "problem": PUMP_DIED_MESSAGE} | times | values)


class FaultScenarios(Scenario):
    def pumps_write_to_two_servers(self):
        for server in ("db1:3306", "db2:3306"):
            self.add_pump(server=server, server_since=self.now - self.rng.uniform(1, 9) * MINUTE)
        return ExpectedAlert("writers", "db2:3306")

    def all_slots_hang(self):
        last_sign = self.rng.choice([None, self.now - self.long_time * 0.9])
        self.fill_all_slots(self.long_time, active_at=last_sign)
        self.add_due_jobs()
        return ExpectedAlert("hung", self.type)

    def urgent_job_waits_behind_hung_ones(self):
        self.settings["MAX_WAIT"][self.name] = MINUTE
        self.fill_all_slots(self.long_time)
        self.add_due_jobs(2 * MINUTE)
        return ExpectedAlert("hung", self.type)

    def cron_starts_no_more_pumps(self):
        self.settings["MAX_WAIT"][self.name] = 15 * MINUTE
        self.add_ended_pump(HOUR, health="stopped", problem="")
        self.add_due_jobs(16 * MINUTE)
        return ExpectedAlert("unserved", self.name)

    def no_pump_starts_for_a_schedule(self):
        self.settings["MAX_WAIT"][self.name] = 15 * MINUTE
        self.add_late_schedule(16 * MINUTE)
        return ExpectedAlert("overdue", self.name)

    def type_that_is_usually_quick_hangs(self):
        f.AttemptCountFactory(period=ALL_TIME, wire_name=self.type, number=9_000, run_seconds=1e6)
        return self.all_slots_hang()

    def hung_job_holds_the_limit_of_its_queue(self):
        self.settings["LIMITS"][self.name] = 1
        self.add_running_job(self.add_pump(pool_size=5), self.long_time)
        self.add_due_jobs()
        return ExpectedAlert("hung", self.type)

    def hung_job_holds_the_limit_of_its_key(self):
        f.LimitFactory(key=f"{self.name}:*", limit=1)
        pump, key = self.add_pump(pool_size=5), {"limit_key": f"{self.name}:7"}
        self.add_running_job(pump, self.long_time, key)
        self.add_running_job(pump, MINUTE, {"wire_name": "other.work"})
        self.add_due_jobs(**key)
        return ExpectedAlert("hung", self.type)

    def queue_starves(self):
        first = f"{self.name}-first"
        pump = {"queues": [first, self.name]}
        self.fill_all_slots(MINUTE, {"queue": first}, pump)
        self.add_due_jobs(MINUTE, queue=first)
        self.add_due_jobs()
        return ExpectedAlert("starved", self.type)

    def queue_starves_behind_short_jobs(self):
        first = f"{self.name}-first"
        self.add_pump(queues=[first, self.name])
        f.AttemptCountFactory(queue=first)
        self.add_due_jobs(MINUTE, queue=first)
        self.add_due_jobs()
        return ExpectedAlert("starved", self.name)

    def idle_pumps_take_nothing(self):
        self.add_pumps()
        self.add_due_jobs()
        return ExpectedAlert("unclaimed", self.name)

    def queue_with_an_unused_limit_stands_still(self):
        self.settings["LIMITS"][self.name] = self.rng.choice(
            [5, {"RATE": "10/minute", "STRICT": False}]
        )
        return self.rng.choice(
            [self.idle_pumps_take_nothing, self.queue_starves_behind_short_jobs]
        )()

    def key_with_an_unused_limit_stands_still(self):
        f.LimitFactory(key=self.name, limit=1)
        self.add_pumps()
        self.add_due_jobs(limit_key=self.name)
        return ExpectedAlert("unclaimed", self.name)

    def limit_of_other_jobs_has_changed(self):
        f.OperatorActionFactory(at=self.now, target_kind="limit_key", target="other:*")
        self.add_pumps()
        self.add_due_jobs(limit_key=self.rng.choice([None, self.name]))
        return ExpectedAlert("unclaimed", self.name)

    def jobs_wait_longer_than_allowed(self):
        allowed = self.rng.uniform(1, 100) * MINUTE
        self.settings["MAX_WAIT"][self.name] = allowed
        self.fill_all_slots(MINUTE)
        self.add_due_jobs(allowed + MINUTE)
        return ExpectedAlert("backlog", self.type)

    def hung_job_blocks_its_schedule(self):
        self.add_running_job(
            self.add_pump(pool_size=5),
            self.long_time,
            self.add_skipping_schedule("overlap", no_overlap=True),
        )
        return ExpectedAlert("skipped", self.type)

    def pumps_never_run_at_the_times_of_a_schedule(self):
        f.JobFactory(
            state="succeeded", terminal_at=self.now, **self.add_skipping_schedule("missed")
        )
        return ExpectedAlert("skipped", "No pump was running")

    def processes_keep_dying(self):
        for number in range(self.rng.randint(3, 6)):
            same_pid = self.rng.choice([{}, {"node": "pod:1"}])
            dead = self.add_ended_pump((1 + 5 * number) * MINUTE, **same_pid)
            job = f.JobFactory(state="succeeded", terminal_at=self.now, wire_name=self.type)
            f.OutcomeFactory(job=job, kind="lapsed", pump_id=dead.pk)
        self.add_pump(started_at=self.now)
        return ExpectedAlert("dying", self.type)

    def last_pump_is_gone(self):
        seen_at = self.now - self.rng.uniform(2, 600) * MINUTE
        self.add_pump(started_at=seen_at - self.long_time, seen_at=seen_at)
        return ExpectedAlert("gone", self.name)

    def no_pump_follows_a_deploy(self):
        self.add_ended_pump(self.rng.uniform(2, 600) * MINUTE, health="stopped", problem="")
        self.add_due_jobs()
        return ExpectedAlert("unserved", self.name)

    def shutdown_waits_for_hours(self):
        self.settings["GROUPS"][self.name]["SHUTDOWN_TIMEOUT"] = 2 * self.long_time
        self.add_running_job(self.add_pump(health="draining"), self.long_time, active_at=self.now)
        self.add_due_jobs()
        return ExpectedAlert("unserved", self.name)

    def large_process_waits_for_a_long_job(self):
        self.add_running_job(
            self.add_pump(health="draining", problem=PUMP_FINISHING_MESSAGE),
            self.long_time,
            active_at=self.now,
        )
        self.add_due_jobs()
        return ExpectedAlert("unserved", f"waiting for {self.type}")

    def last_attempt_of_a_pump_hangs(self):
        self.add_running_job(
            self.add_pump(pool_size=5, problem=PUMP_FINISHING_MESSAGE), self.long_time
        )
        self.add_due_jobs()
        return ExpectedAlert("hung", f"waiting for {self.type}")

    def large_process_is_lost_while_it_waits(self):
        self.add_pump(health="draining", problem=PUMP_FINISHING_MESSAGE, seen_at=self.now - HOUR)
        return ExpectedAlert("gone", self.name)


class HarmlessScenarios(Scenario):
    def _add_due_jobs_and_maybe_pumps(self):
        if self.rng.random() < 0.5:
            self.add_pumps()
        self.add_due_jobs()

    def paused(self):
        f.QueueFactory(name=self.name, paused=True)
        self._add_due_jobs_and_maybe_pumps()

    def closed(self):
        self.settings["WINDOWS"][self.name] = self.window(HOUR)
        self._add_due_jobs_and_maybe_pumps()

    def limit_of_zero(self):
        self.settings["LIMITS"][self.name] = 0
        self._add_due_jobs_and_maybe_pumps()

    def rate_is_used_up(self):
        self.settings["LIMITS"][self.name] = {"RATE": "1/day", "STRICT": False}
        f.BucketFactory(key=f"queue:{self.name}", full_at=self.now + HOUR)
        self._add_due_jobs_and_maybe_pumps()

    def just_opened(self):
        self.settings["WINDOWS"][self.name] = self.window(-2 * MINUTE)
        self.settings["MAX_WAIT"][self.name] = 10 * MINUTE
        self.add_pumps()
        self.add_due_jobs()

    def just_resumed(self):
        if self.rng.random() < 0.5:
            f.QueueFactory(name=self.name, paused=True, paused_until=self.now - MINUTE)
        else:
            f.OperatorActionFactory(at=self.now, target_kind="queue", target=self.name)
        self.add_pumps()
        self.add_due_jobs()

    def limit_of_the_key_was_just_lifted(self):
        target = self.rng.choice([f"{self.name}:7", f"{self.name}:*"])
        f.OperatorActionFactory(at=self.now, target_kind="limit_key", target=target)
        self.add_pumps()
        self.add_due_jobs(limit_key=f"{self.name}:7")

    def limit_is_reached(self):
        self.settings["MAX_WAIT"][self.name] = MINUTE
        self.settings["LIMITS"][self.name] = 1
        pump = self.add_pump(pool_size=2)
        if self.rng.random() < 0.5:
            self.add_running_job(pump, MINUTE)
        else:
            f.AttemptCountFactory(queue=self.name)
        self.add_due_jobs()

    def another_queue_uses_the_key(self):
        first = f"{self.name}-first"
        f.LimitFactory(key=self.name, limit=1)
        self.add_pump(queues=[first, self.name])
        f.AttemptCountFactory(queue=first)
        self.add_due_jobs(MINUTE, queue=first, limit_key=self.name)
        self.add_due_jobs(limit_key=self.name)

    def slow_rate_has_just_got_a_token(self):
        self.settings["LIMITS"][self.name] = {"RATE": "1/day", "STRICT": False}
        self.add_pumps()
        self.add_due_jobs()

    def key_is_held_back(self):
        limit = self.rng.choice([{"limit": 0}, {"limit": None, "rate": "1/day"}])
        f.LimitFactory(key=self.name, **limit)
        f.BucketFactory(key=self.name, full_at=self.now + HOUR)
        self.settings["MAX_WAIT"][self.name] = MINUTE
        self.fill_all_slots(self.rng.choice([MINUTE, self.long_time]))
        self.add_due_jobs(limit_key=self.name)

    def jobs_sleep(self):
        self.add_pumps()
        self.add_due_jobs(-self.long_time, created_at=self.now - self.long_time, run=1)

    def jobs_were_enqueued_with_a_time_in_the_past(self):
        self.add_pumps()
        self.add_due_jobs(created_at=self.now)

    def long_jobs_report_progress(self):
        self.fill_all_slots(self.long_time, active_at=self.now, progress_done=5)
        self.add_due_jobs()

    def long_jobs_save_checkpoints(self):
        for lease in self.fill_all_slots(self.long_time):
            f.CheckpointFactory(job=lease.job, saved_at=self.now - MINUTE)
        self.add_due_jobs()

    def long_jobs_have_a_timeout(self):
        if self.rng.random() < 0.5:
            self.fill_all_slots(
                self.long_time, {"own_timeout_seconds": 2 * self.long_time.total_seconds()}
            )
        else:
            self.settings["GROUPS"][self.name]["TIMEOUT"] = 2 * self.long_time
            self.fill_all_slots(self.long_time)
        self.add_due_jobs()

    def type_always_takes_long(self):
        seconds = 3 * self.long_time.total_seconds()
        f.AttemptCountFactory(period=ALL_TIME, wire_name=self.type, number=4, run_seconds=seconds)
        self.fill_all_slots(self.long_time)
        self.add_due_jobs()

    def one_slot_of_many_hangs(self):
        self.add_running_job(self.add_pump(pool_size=5), self.long_time)
        f.AttemptCountFactory(queue=self.name)
        self.add_due_jobs()

    def backlog_moves(self):
        if self.rng.random() < 0.5:
            self.fill_all_slots(MINUTE)
        else:
            self.add_pumps()
            f.AttemptCountFactory(queue=self.name)
        self.add_due_jobs()

    def queue_may_wait_for_days(self):
        self.settings["MAX_WAIT"][self.name] = 2 * self.long_time
        FaultScenarios.queue_starves(self)

    def deploy_is_under_way(self):
        if self.rng.random() < 0.5:
            self.fill_all_slots(self.rng.choice([MINUTE, 20 * MINUTE]), pump={"health": "draining"})
        else:
            self.add_ended_pump(MINUTE / 6, health="stopped", problem="")
        self.add_due_jobs()

    def deploy_waits_for_a_long_job_before_a_backlog(self):
        self.fill_all_slots(self.long_time, pump={"health": "draining"}, active_at=self.now)
        self.add_due_jobs()

    def last_attempts_of_a_pump_are_no_worse_than_others(self):
        if self.rng.random() < 0.5:
            self.fill_all_slots(
                self.long_time, pump={"problem": PUMP_FINISHING_MESSAGE}, active_at=self.now
            )
        else:
            self.add_running_job(
                self.add_pump(pool_size=5, problem=PUMP_FINISHING_MESSAGE), 20 * MINUTE
            )
        self.add_due_jobs()

    def pumps_start_from_cron_or_scale_to_zero(self):
        self.settings["MAX_WAIT"][self.name] = 15 * MINUTE
        if self.rng.random() < 0.5:  # Otherwise, the rows of the last pumps have been purged.
            self.add_ended_pump(self.rng.uniform(2, 600) * MINUTE, health="stopped", problem="")
        self.add_due_jobs(self.rng.uniform(0, 14) * MINUTE)

    def schedule_waits_for_a_pump_from_cron(self):
        self.settings["MAX_WAIT"][self.name] = 15 * MINUTE
        self.add_late_schedule(self.rng.uniform(2, 14) * MINUTE)

    def pumps_start_from_cron_each_minute(self):
        self.add_ended_pump(self.long_time, health="stopped", problem="")
        self.add_due_jobs(MINUTE / 6)

    def first_export_takes_long(self):
        pump, key = self.add_pump(pool_size=self.rng.choice([1, 5])), {"limit_key": self.name}
        f.LimitFactory(key=self.name, limit=1)
        self.add_running_job(pump, self.long_time, key)
        self.add_due_jobs(self.rng.uniform(1, 50) * MINUTE, **key)

    def slow_jobs_delay_others_less_than_allowed(self):
        self.settings["MAX_WAIT"][self.name] = 2 * self.long_time
        self.fill_all_slots(self.long_time)
        self.add_due_jobs()

    def processes_were_killed_after_an_order_to_stop(self):
        for number in range(4):
            stop_request = self.rng.choice([{"health": "draining"}, {"drain_requested": True}])
            end = self.now - (1 + 5 * number) * MINUTE
            pump = self.add_pump(started_at=end - MINUTE, seen_at=end, **stop_request)
            default_store().retire(pump_id=pump.pk, problem=PUMP_DIED_MESSAGE, now=end)
        self.add_pump(started_at=self.now)

    def pumps_have_just_started(self):
        self.add_pumps(started_at=self.now - MINUTE)
        self.add_due_jobs()

    def machine_has_restarted(self):
        for _ in range(4):
            self.add_ended_pump(2 * MINUTE, lived=self.long_time)
            self.add_pump(started_at=self.now - MINUTE)

    def slow_job_makes_its_schedule_skip(self):
        job = self.add_skipping_schedule("overlap", no_overlap=True)
        self.add_running_job(self.add_pump(), self.long_time, job, active_at=self.now)

    def schedule_has_missed_an_outage(self):
        f.JobFactory(
            state="succeeded", terminal_at=self.now, **self.add_skipping_schedule("missed")
        )
        self.add_pump(started_at=self.now, wire_names={self.type: 1})


def _scenario_names(kind: type) -> list[str]:
    return [name for name in vars(kind) if not name.startswith("_")]


FAULTS, HARMLESS = _scenario_names(FaultScenarios), _scenario_names(HarmlessScenarios)


def build_system_state(seed: int) -> tuple[dict[str, Any], ExpectedAlert | None, list[str]]:
    """Write the rows of one state.

    Return its settings, the alert that it must raise if any, and the names of its scenarios.
    """
    rng = Random(seed)  # noqa: S311 - no secret
    settings: dict[str, Any] = {"GROUPS": {}, "LIMITS": {}, "WINDOWS": {}, "MAX_WAIT": {}}
    scenarios = [HARMLESS[seed % len(HARMLESS)], *rng.sample(HARMLESS, rng.randint(0, 3))]
    for number, scenario in enumerate(scenarios):
        getattr(HarmlessScenarios(f"calm{number}", rng, settings), scenario)()
    fault = [*FAULTS, None, None, None][seed % (len(FAULTS) + 3)]
    if fault is None:
        return settings, None, scenarios
    return settings, getattr(FaultScenarios("trouble", rng, settings), fault)(), [fault, *scenarios]
