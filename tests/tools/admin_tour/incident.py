"""A simulated incident: dead letters, retrying jobs, a killed pump and a failed workflow."""

import json
from datetime import timedelta
from itertools import count
from typing import Any
from uuid import UUID
from zlib import crc32

from django.utils import timezone

from backwave_django.models import Job, Outcome, Pump
from backwave_django.monitor.schedules import get_schedule_rule
from testproject.shop.models import Customer, Order
from tests.support import factories as f
from tests.support.factories import MINUTE, SECOND

HOUR = timedelta(hours=1)
#: Job types with their queues.
TYPES = {
    "mail.send_campaign": "mail",
    "mail.newsletter": "mail",
    "shop.send_receipt": "mail",
    "shop.charge": "critical",
    "webhooks.deliver": "default",
    "search.reindex": "default",
    "media.thumbnail": "default",
    "rates.fetch": "default",
    "imports.rows": "imports",
    "reports.monthly": "reports",
}
SMTP = "smtplib.SMTPServerDisconnected"
LONG_NAME = "very_long_name_without_any_space_" * 7
MESSAGES = {
    SMTP: "Connection unexpectedly closed: [Errno 110] timed out",
    "KeyError": "'price_net'",
    "ValueError": "the supplier's file has 0 rows",
    "requests.HTTPError": "503 Server Error: Service Unavailable",
}
_FRAMES = """Traceback (most recent call last):
  File "/app/shop/jobs.py", line 48, in run
    return handle(item)
  File "/app/shop/services.py", line 112, in handle
    result = client.process(item)
"""


class Incident:
    """Writes the incident's rows. ``dead`` is the number of dead letters in the largest failure."""

    def __init__(self, *, dead: int = 3_000) -> None:
        self.now = timezone.now()
        self._numbers = count()
        self._pump = self._add_pumps()
        self._add_failed_jobs("mail.send_campaign", SMTP, dead)
        self._add_failed_jobs("mail.newsletter", SMTP, dead // 12, state="scheduled")
        self._add_failed_jobs("imports.rows", "KeyError", dead * 37 // 300)
        self._add_failed_jobs(
            "webhooks.deliver", "requests.HTTPError", dead // 10, state="scheduled"
        )
        self._add_running_job("imports.rows")
        self._add_failed_workflow("nightly supplier import", step="parse")
        self._add_schedule("reindex", "search.reindex", "0 2 * * *")
        self._add_schedule("sales report", "reports.monthly", "30 5 * * *")
        self._add_schedule("exchange rates", "rates.fetch", "0 */4 * * *", state="dead_lettered")
        self._add_paused_queue("mail", "the provider is down")
        self._add_order_with_jobs()
        failed = {"kind": "failed", "number": dead // 2, "wait_step": 7, "run_step": 7}
        for age in range(1, 7):
            at = f.current_period() - age * 5 * MINUTE
            f.AttemptCountFactory.create(
                wire_name="mail.send_campaign", queue="mail", period=at, **failed
            )
        f.LimitFactory.create(key="tenant:*", rate="100/minute")

    def add_extremes(self) -> None:
        """Add 40 queues, names of 200 characters and tracebacks of 5,000."""
        name = LONG_NAME[:200]
        for number in range(34):
            self._build_job("media.thumbnail", MINUTE, queue=f"tenant-{number}").save()
        self._add_failed_jobs(name, f"vendor.{name}", 2)
        self._add_running_job(name)
        self._add_failed_workflow(name, step=name[:150])
        self._add_schedule(name, name, "15 3 * * *")
        self._build_job(name, HOUR, limit_key=name, share=name, tags={"tenant": name}).save()
        self._add_paused_queue(name[:100], name)
        f.LimitFactory.create(key=name)
        f.AttemptCountFactory.create(wire_name=name, queue=name[:100], kind="failed")
        f.PumpFactory.create(hostname=name, queues=[name[:100]], seen_at=self.now + HOUR)

    def _build_job(self, wire_name: str, age: timedelta, **values: Any) -> Job:
        at = self.now - age
        number = next(self._numbers)
        defaults = {"queue": TYPES.get(wire_name, LONG_NAME[:100]), "created_at": at, "due_at": at}
        # The admin hides the positional arguments of a type that it does not know, such as these.
        defaults["payload"] = json.dumps({"args": [], "kwargs": {"customer_id": 1_000 + number}})
        job = f.JobFactory.build(wire_name=wire_name, **{**defaults, **values})
        job.id = UUID(int=f.uuid7(0, at=at).int + number)
        job.terminal_at = job.terminal_at and at + MINUTE
        return job

    def _add_pumps(self) -> Pump:
        common = {"wire_names": dict.fromkeys(TYPES, 1), "memory_bytes": 90 << 20, "pool_size": 8}
        # The heartbeat is in the future, so that these pumps appear to run during the whole tour.
        alive = {"seen_at": self.now + 3 * HOUR, "started_at": self.now - 42 * MINUTE, **common}
        queues = ["critical", "default", "mail"]
        killed = {**alive, "seen_at": self.now - 9 * MINUTE}
        f.PumpFactory.create(hostname="worker-3", queues=queues, **killed)
        f.PumpFactory.create(
            hostname="bulk-1", group="bulk", queues=["imports", "reports"], **alive
        )
        return f.PumpFactory.create(hostname="worker-1", queues=queues, executing=1, **alive)

    def _add_failed_jobs(self, wire_name: str, error: str, number: int, **values: Any) -> list[Job]:
        fingerprint = f"{crc32(error.encode()):016x}"
        values = {"state": "dead_lettered", "run": 3, "spent": 3, "max_attempts": 3, **values}
        if values["state"] == "scheduled":
            values |= {"due_at": self.now + HOUR, "max_attempts": 8}
        jobs = [
            self._build_job(
                wire_name, (39 - 31 * n / number) * MINUTE, fingerprint=fingerprint, **values
            )
            for n in range(number)
        ]
        for job in jobs:
            job.failed_at = job.created_at + MINUTE
        Job.objects.bulk_create(jobs)
        Outcome.objects.bulk_create(
            self._build_failed_outcome(j, run, error) for j in jobs for run in (1, 2, 3)
        )
        f.FailureGroupFactory.create(
            wire_name=wire_name,
            fingerprint=fingerprint,
            error_class=error,
            first_at=jobs[0].failed_at,
            last_at=jobs[-1].failed_at,
        )
        return jobs

    def _build_failed_outcome(self, job: Job, run: int, error: str) -> Outcome:
        message = MESSAGES.get(error, LONG_NAME * 20)
        at = job.created_at + (6 * run * run + 6) * SECOND
        return Outcome(
            job=job,
            run=run,
            attempt=run,
            kind="failed",
            state=job.state if run == job.run else "scheduled",
            pump_id=self._pump.pk,
            started_at=at - 10 * SECOND,
            finished_at=at,
            error_class=error,
            message=message,
            traceback=f"{_FRAMES}{error}: {message}\n",
        )

    def _add_running_job(self, wire_name: str) -> None:
        job = self._build_job(wire_name, 12 * MINUTE, state="leased", run=1, max_attempts=8)
        job.save()
        f.LeaseFactory.create(
            job=job,
            pump_id=self._pump.pk,
            acquired_at=job.due_at + SECOND,
            expires_at=self.now + 3 * HOUR,
            progress_done=6_400,
            progress_total=10_000,
            progress_message="rows",
            log="\n".join(f"{self.now:%T}.{n}00 INFO imports: read 6,{n}00 rows" for n in range(5)),
            stack='  File "/srv/shop/imports/jobs.py", line 41, in import_rows\n'
            "    price = supplier.fetch_price(row.sku)\n"
            '  File "/srv/shop/imports/supplier.py", line 18, in fetch_price\n'
            "    reply = connection.recv(1024)\n",
            sampled_at=self.now,
        )

    def _add_failed_workflow(self, name: str, *, step: str) -> None:
        flow = f.WorkflowFactory.create(name=name, created_at=self.now - HOUR)
        steps: dict[str, str] = {}

        def add(title: str, state: str, *parents: Job) -> Job:
            if state == "dead_lettered":
                (job,) = self._add_failed_jobs(f"feed.{step}", "ValueError", 1, **member)
            else:
                job = self._build_job(
                    f"feed.{title.split(maxsplit=1)[0]}", 39 * MINUTE, state=state, **member
                )
                job.cause = "parent" if state == "cancelled" else job.cause
                job.save()
            for parent in parents:
                f.DependencyFactory.create(parent=parent, child=job, settled=True)
            steps[title] = str(job.pk)
            return job

        member = {"workflow": flow.pk, "queue": "imports"}
        first, loads = add("fetch feed", "succeeded"), []
        for part in range(1, 7):
            states = ("dead_lettered", "cancelled") if part == 5 else ("succeeded", "succeeded")
            parsed = add(f"{step} part {part}", states[0], first)
            loads.append(add(f"load part {part}", states[1], parsed))
        add("publish prices", "cancelled", add("merge", "cancelled", *loads))
        flow.steps = steps
        flow.save()

    def _add_schedule(
        self, name: str, wire_name: str, cron: str, *, state: str = "succeeded"
    ) -> None:
        row = f.ScheduleFactory.build(name=name, wire_name=wire_name, cron=cron)
        row.next_at = (
            get_schedule_rule(row).timetable(anchor=self.now).next_after(self.now + 10 * MINUTE)
        )
        row.save()
        runs = [
            self._build_job(
                wire_name, n * 4 * HOUR, state=state if n < 5 else "succeeded", schedule=name
            )
            for n in range(1, 31)
        ]
        for job in runs:
            job.scheduled_for = job.due_at
        Job.objects.bulk_create(runs)

    def _add_paused_queue(self, queue: str, reason: str) -> None:
        at = self.now - 6 * MINUTE
        f.QueueFactory.create(
            name=queue, paused=True, paused_at=at, paused_by="maria", pause_reason=reason
        )
        action_fields = {"action": "pause", "target_kind": "queue", "target": queue}
        f.OperatorActionFactory.create(at=at, actor_name="maria", reason=reason, **action_fields)

    def _add_order_with_jobs(self) -> None:
        customer = Customer.objects.create(name="Ada Lovelace", email="ada@example.com")
        order = Order.objects.create(number="A-1042", customer=customer, placed_at=self.now)
        about = f"shop.order:{order.pk}"
        self._build_job("shop.charge", 5 * MINUTE, about=about, state="succeeded", run=1).save()
        self._build_job("shop.send_receipt", 4 * MINUTE, about=about).save()
