"""The ways to start a job, and the table of what each makes of each option."""

import json
from datetime import timedelta
from functools import partial
from types import SimpleNamespace

from django.tasks import task
from django.urls import reverse

import backwave_django as backwave
from backwave_django import operations
from backwave_django.jobs.payload.codec import decode
from backwave_django.jobs.schedule_arguments import build_schedule_spec
from backwave_django.models import Job, Schedule
from backwave_django.monitor import database_clock
from backwave_django.store import default_store
from backwave_django.store.declared_schedules import sync_schedules
from tests.admin.conftest import confirm_action
from tests.release.option_pairs.options import HOUR, OPTION_CASES, interrupted, parent
from tests.support.builders import ACTOR
from tests.support.paths import ROOT

#: y: the option has its effect. R: the user gets an error. -: the docs say that the option starts
#: afresh. A dot: this way takes no options of single jobs.
TABLE = """
                          enqueue bulk commit task step gather schedule decorator observer requeue restart admin admin_schedule saved
queue                     y y y y y y y y y y y y y y
priority                  y y y y y y y y y y y y y y
tags                      y y y y y y y y y y y y y y
retry                     y y y y y y y y y y y y y y
retry_on                  y y y y y y y y y y y y y y
give_up_on                y y y y y y y y y y y y y y
retry_delay               y y y y y y y y y y y y y y
timeout                   y y y y y y y y y y y y y y
timeout_mode              y y y y y y y y y y y y y y
limit                     y y y y y y y y y y y y y y
limit.by                  y y y y y y y y R y y y y y
limit.several             y y y y y y y y R y y y y y
limit.hold                y y y y y y y y y y y y y y
share                     y y y y y y y y R y y y y y
aliases                   y y y y y y y y y y y y y y
version                   y y y y y y y y y y y y y y
schedulable               y y y y y y y y y y y y y y
atomic                    y y y y y y y y y y y y y y
at_most_once              y y y y y y y y y y y y y y
own_process               y y y y y y y y y y y y y y
memory_limit              y y y y y y y y y y y y y y
about                     y y y y y y y y R y y y y y
owner                     y y y y y y y y R y y y y y
even_if_closed            y y y y y y y y R y y y y y
retention                 y y y y y y y y y y y y y y
unique                    y y y y y y R R R R R y R R
if_duplicate              y y y y y y R R R R R y R R
if_duplicate.wait         y y y y R R R R R y R y R R
debounce                  y y y y R R R R R R R y R R
max_wait                  y y y y R R R R R R R y R R
secret                    y y y y y y R y R y y y R R
batch                     y y y R y y y R R y y y y y
options.queue             y y y y y y y . . y y . . y
options.priority          y y y y y y y . . y y . . y
options.tags              y y y y y y y . . y y . . y
options.about             y y y y y y y . . y y . . y
options.owner             y y y y y y y . . y y . . y
options.even_if_closed    y y y y y y y . . y y . . y
options.retry             y y y y y y R . . y y . . R
options.max_attempts      y y y y y y R . . y y . . R
options.timeout           y y y y y y R . . y y . . R
options.delay             y y y y y y R . . y y . . R
options.due_at            y y y y y y R . . y y . . R
options.deadline          y y y y y y R . . - - . . R
options.after             y y y y y y R . . y y . . R
options.after_mode        y y y y y y R . . y y . . R
options.unique            y y y y y y R . . R R . . R
options.if_duplicate      y y y y y y R . . R R . . R
options.if_duplicate.wait y y y y R R R . . y R . . R
"""  # noqa: E501 - a table
WAYS, *_LINES = map(str.split, TABLE.strip().splitlines())
EXPECTED_MARKS = {name: dict(zip(WAYS, marks, strict=True)) for name, *marks in _LINES}
#: The modules that make or revive jobs, with the ways that pass through each.
WAYS_BY_MODULE = {
    "jobs/enqueue/enqueue.py": "enqueue bulk commit task admin",
    "jobs/enqueue/signatures.py": "step gather schedule decorator admin_schedule saved",
    "jobs/workflows.py": "step",
    "jobs/runtime/durable/parts.py": "gather",
    "jobs/observers.py": "observer",
    "core/schedules/schedule.py": "schedule decorator admin_schedule saved",
    "store/operators/requeue.py": "requeue",
    "store/operators/workflows.py": "restart",
    # Celery's tasks declare no options of ours, and enqueue through ``BoundOptions``.
    "celery_broker/publishing.py": "enqueue",
    # These build their jobs through ``BoundOptions`` too. The table has no column for what they add
    # to that: ``tests/jobs/each`` and the tests of corrections try only the common options.
    "jobs/each/declaration.py": "enqueue",
    "jobs/each/walk_type.py": "enqueue",
    "operations/corrections.py": "enqueue",
}
PAGE = ROOT / "docs/how-to/write/declare-and-enqueue.md"

gathered = {}


class Refused(Exception):
    """An action has answered that it changed nothing."""


@backwave.job("pairs.gathers", queue="critical", retry=backwave.Retry(max_attempts=1))
def gathers(name, ctx=backwave.context()):
    ctx.gather("one", [gathered[name].s(OPTION_CASES[name].argument)])


class Pair:
    """One option, started in one way. The methods named after ways start the job."""

    def __init__(self, row, way, client):
        self.row, self.way, self.client = row, way, client
        self.rival = self.gatherer = self.refusal = None
        self.ids = []

    def start(self, pass_time):
        try:
            self._declare()
            if self.way in {"requeue", "restart"}:
                self._end_first_run()
            if self.row.has_duplicate:
                self.rival = self.bound.enqueue("rival").id
                pass_time()
            getattr(self, self.way)()
        except (backwave.UsageError, Refused) as error:
            self.refusal = str(error)

    def _declare(self):
        row = self.row
        if self.way == "task":
            options = row.declared()
            task_options = {"queue_name": options.pop("queue", "default")}
            task_options["priority"] = options.pop("priority", 0)
            self.task_ = task(**task_options)(
                backwave.job_options(row.wire_name, **options)(row.function())
            )
            self.job_type = backwave.job_of(self.task_)
        else:
            # The admin's form passes no value that is the parameter's default.
            extra = {"schedulable": True, "default": "b"} if self.way.startswith("admin") else {}
            if self.way == "stored":
                row.declare(without=True).enqueue(self.row.argument)
            self.job_type = row.declare(without=self.way == "without", **extra)
        is_given = row.is_per_job and self.way != "without"
        self.bound = self.job_type.options(**row.values() if is_given else {})

    def _end_first_run(self):
        if self.way == "requeue":
            self.ended = self.bound.enqueue(self.row.argument)
        else:
            self.ended = backwave.chain(self.bound.s(self.row.argument)).enqueue()
            self.ids = list(self._jobs().values_list("pk", flat=True))
        self.ended.cancel(actor="test")

    def enqueue(self):
        self.bound.enqueue(self.row.argument)

    without = enqueue

    def stored(self):
        """The job was enqueued before the option was declared."""

    def bulk(self):
        self.bound.enqueue_many([(self.row.argument,)])

    def commit(self):
        self.bound.on_commit(self.row.argument)

    def task(self):
        (self.bound if self.row.is_per_job else self.task_).enqueue(self.row.argument)

    def step(self):
        backwave.chain(parent.s(), self.bound.s(self.row.argument)).enqueue()

    def gather(self):
        gathered[self.row.name] = self.bound
        self.gatherer = gathers.enqueue(self.row.name)

    def schedule(self):
        build_schedule_spec(
            self.bound.s(self.row.argument), name="checked", every=HOUR
        )  # as the system check does
        backwave.add_schedule(self.row.name, every=HOUR, job=self.bound.s(self.row.argument))

    def saved(self):
        backwave.save_schedule(self.row.name, every=HOUR, job=self.bound.s(self.row.argument))
        row = Schedule.objects.get(name=self.row.name)
        times = {name: getattr(row, name) - HOUR for name in ("created_at", "cursor", "next_at")}
        Schedule.objects.filter(name=row.name).update(**times)

    def decorator(self):
        if self.job_type.batch:  # It has no items, which the system check finds.
            build_schedule_spec(self.job_type.s(), name="checked", every=HOUR)
        backwave.schedule(every=HOUR)(self.job_type)

    def observer(self):
        backwave.on_outcome("succeeded", jobs=parent)(self.job_type)

    def requeue(self):
        self._expect_done(self.ended.requeue(actor="test"))

    def restart(self):
        self._expect_done(self.ended.restart(actor="test"))

    def admin(self):
        page = reverse("admin:backwave_jobtype_run", args=[self.row.wire_name.replace("_", "_5F")])
        typed = "a" if self.row.argument == "a" else json.dumps(self.row.argument)
        self._expect_accepted(confirm_action(self.client, page, **{"argument-word": typed}))

    def admin_schedule(self):
        form = {"name": self.row.name, "wire_name": self.row.wire_name}
        form["arguments"] = json.dumps([self.row.argument])
        form |= {"every": "1h", "timezone": "UTC", "catch_up": "skip"}
        self._expect_accepted(
            confirm_action(self.client, reverse("admin:backwave_schedule_add"), **form)
        )
        operations.trigger_schedule(self.row.name, actor=ACTOR, now=database_clock())

    def _expect_done(self, answer):
        if answer.result != "done":
            raise Refused(answer.detail)

    def _expect_accepted(self, response):
        assert response.status_code == 200
        if not response.redirect_chain:
            raise Refused(response.context["form"].errors.as_text())

    def _jobs(self):
        jobs = Job.objects.filter(wire_name=self.row.wire_name)
        return jobs.exclude(pk__in=filter(None, [*self.ids, self.rival]))

    def find_job(self):
        """Note the job that the way has started, before it runs."""
        if self.gatherer and self.gatherer.refresh().state == "dead_lettered":
            failure = self.gatherer.history().attempts[-1].failure
            assert failure.error_class.endswith("InvalidOption"), failure
            self.refusal = failure.message
        job_ids = [] if self.refusal else list(self._jobs().values_list("pk", flat=True))
        assert len(job_ids) <= 1
        self.job_id = job_ids[0] if job_ids else None
        if self.row.name == "aliases":
            Job.objects.filter(pk=self.job_id).update(wire_name="pairs.earlier")

    def mark(self):
        if self.refusal is not None:
            assert self.refusal
            return "R"
        job = Job.objects.filter(pk=self.job_id).first()
        observed = SimpleNamespace(
            job=job,
            output=decode(job.output) if job and job.output else None,
            rival=Job.objects.filter(pk=self.rival).first(),
            job_type=self.job_type,
        )
        return "y" if self.row.has_effect(observed) else "-"


def run_all_options(way, *, client, run, pass_time, has_pump):
    """Start a job with each option in one way, run them all, and return what each option did."""
    rows = [row for row in OPTION_CASES.values() if has_pump or not row.needs_pump]
    rows = [row for row in rows if expected_marks(way).get(row.name, ".") != "."]
    interrupted.clear()
    queues = [backwave.QueueHandle(name) for name in ("default", "mail")]
    for queue in queues:
        queue.pause(actor="test")
    pairs = [Pair(row, way, client) for row in rows]
    for pair in pairs:
        pair.start(pass_time)
    if way == "observer":
        parent.enqueue()
    if way in {"schedule", "decorator"}:
        sync_schedules(default_store(), now=database_clock() - HOUR - timedelta(seconds=1))
    run(partial(_is_idle, queue="critical"))
    for pair in pairs:
        pair.find_job()
    for queue in queues:
        queue.resume(actor="test")
    run(_is_idle)
    marks = {pair.row.name: pair.mark() for pair in pairs}
    return marks, {name: expected_marks(way)[name] for name in marks}


def _is_idle(**where):
    now = database_clock()
    is_ticking = Schedule.objects.filter(next_at__lte=now, wire_name__startswith="pairs.").exists()
    jobs = Job.objects.filter(state__in=("scheduled", "leased"), unroutable_since=None, **where)
    return not (is_ticking or jobs.filter(due_at__lte=now + timedelta(seconds=0.5)).exists())


def expected_marks(way):
    """Return the marks of a way, of no option at all, or of the docs for stored jobs."""
    if way == "without":
        return dict.fromkeys(OPTION_CASES, "-")
    if way != "stored":
        return {name: marks[way] for name, marks in EXPECTED_MARKS.items()}
    documented = documented_marks_for_stored_jobs()
    return {
        name: documented[name.split(".")[0]]
        for name in OPTION_CASES
        if not OPTION_CASES[name].is_per_job
    }


def documented_marks_for_stored_jobs():
    table = PAGE.read_text().partition("## Change an option")[2]
    cells = [line.split("|")[1:3] for line in table.splitlines() if line.startswith("| `")]
    return {
        name.strip(" `"): {"Yes": "y", "No": "-"}[answer.split()[0].strip(".,:")]
        for names, answer in cells
        for name in names.split(",")
    }
