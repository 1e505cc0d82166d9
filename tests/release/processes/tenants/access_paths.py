"""Each public way to read or change a job, tried from its own tenant and from another one."""

import inspect
import json
from contextlib import suppress
from functools import partial
from io import StringIO
from itertools import product
from types import SimpleNamespace
from unittest import TestCase

from asgiref.sync import async_to_sync
from django.core.management import CommandError, call_command, get_commands
from django.db import transaction
from django.test import RequestFactory
from django_tenants.utils import schema_context

import backwave_django as backwave
from backwave_django import JobHandle, WorkflowHandle, admin, operations, views
from backwave_django.models import Checkpoint, Job, Schedule, Workflow
from backwave_django.tasks import BackwaveBackend
from backwave_django.testing import Harness
from tests.release.processes.tenants import tasks
from tests.release.processes.tenants.jobs import child, reset
from tests.release.processes.tenants.models import Tenant

SECRET = "link-of-acme"  # noqa: S105
AS_OTHER_TENANT_ACTOR = {"actor": "eve"}
OTHER_ARGUMENTS = {"link": "other"}


@backwave.job("tenants.waiting")
def waiting(ctx: backwave.JobContext = backwave.context()):
    ctx.progress(1, 2, SECRET)
    ctx.wait_for("go", timeout=3600)


@backwave.job("tenants.gathering")
def gathering(ctx: backwave.JobContext = backwave.context()):
    ctx.gather("parts", [waiting.s()])


@backwave.job("tenants.reading")
def reading(job_id, how, ctx: backwave.JobContext = backwave.context()):
    read = getattr(ctx, how)
    return (async_to_sync(read) if how.startswith("a") else read)(job_id)


def capture_command_output(*arguments):
    out = StringIO()
    with suppress(CommandError, SystemExit):
        call_command(*map(str, arguments), stdout=out, stderr=out)
    return out.getvalue()


def operation_call(name, key, *arguments, **options):
    """Return a call of an operation on one of acme's jobs or workflows."""

    def call(acme_jobs):
        target = [getattr(acme_jobs, key[0])] if isinstance(key, list) else getattr(acme_jobs, key)
        function = getattr(operations, name)
        parameters = inspect.signature(function).parameters
        actor_arguments = (
            {"actor": backwave.Actor(name="eve"), "now": acme_jobs.now}
            if "actor" in parameters
            else {}
        )
        return function(target, *arguments, **options, **actor_arguments)

    return call


def handle_call(kind, name, key, *arguments, **options):
    """Return a use of a handle's attribute or method."""

    def call(acme_jobs):
        attribute = getattr(kind(str(getattr(acme_jobs, key))), name)
        if inspect.iscoroutinefunction(attribute):
            attribute = async_to_sync(attribute)
        return attribute(*arguments, **options) if callable(attribute) else attribute

    return call


job, flow = (partial(handle_call, each) for each in (JobHandle, WorkflowHandle))
backend = BackwaveBackend("default", {})
#: Each way is a function of acme's jobs. It must answer another tenant as if they did not exist.
ACCESS_PATHS = {
    **{
        f"JobHandle.{name}": job(name, "done")
        for name in [
            "refresh",
            "arefresh",
            "history",
            "ahistory",
            "state",
            "is_finished",
            "created_at",
            "type",
            "record",
            "output",
            "cause",
            "explain",
            "aexplain",
        ]
    },
    "backwave.progress_of": lambda it: backwave.progress_of(JobHandle(it.waiting)),
    "backwave.aprogress_of": lambda it: async_to_sync(backwave.aprogress_of)(
        WorkflowHandle(it.failed)
    ),
    "JobHandle.progress": job("progress", "waiting"),
    **{f"JobHandle.{name}": job(name, "done", 1) for name in ("wait", "await_")},
    **{
        f"JobHandle.{name}": job(name, "later", **AS_OTHER_TENANT_ACTOR)
        for name in ("cancel", "acancel", "run_now")
    },
    **{
        f"JobHandle.{name}": job(name, "dead", **AS_OTHER_TENANT_ACTOR)
        for name in ("requeue", "delete", "dismiss")
    },
    "JobHandle.correct": lambda it: (
        JobHandle(it.dead).correct(arguments=OTHER_ARGUMENTS, **AS_OTHER_TENANT_ACTOR).result
    ),
    **{f"JobHandle.{name}": job(name, "waiting", "go") for name in ("send", "asend")},
    "JobHandle.waiting_for": job("waiting_for", "waiting"),
    "JobHandle.rerun": job("rerun", "done", **AS_OTHER_TENANT_ACTOR),
    **{f"JobHandle.{name}": job(name, "gathering") for name in ("count_parts", "acount_parts")},
    "JobHandle.end_wait": job("end_wait", "waiting", **AS_OTHER_TENANT_ACTOR),
    "JobHandle.cancel with parts": job(
        "cancel", "gathering", with_parts=True, **AS_OTHER_TENANT_ACTOR
    ),
    **{
        f"WorkflowHandle.{name}": flow(name, "failed")
        for name in ("refresh", "arefresh", "record", "name", "counts", "status", "steps")
    },
    "WorkflowHandle.is_finished": flow("is_finished", "failed"),
    **{f"WorkflowHandle.{name}": flow(name, "failed", 1) for name in ("wait", "await_")},
    **{
        f"WorkflowHandle.{name}": flow(name, "failed", **AS_OTHER_TENANT_ACTOR)
        for name in ("retry", "restart")
    },
    "WorkflowHandle.cancel": flow("cancel", "live", **AS_OTHER_TENANT_ACTOR),
    "BackwaveBackend.get_result": lambda it: backend.get_result(str(it.task)),
    "BackwaveBackend.aget_result": lambda it: async_to_sync(backend.aget_result)(str(it.task)),
    "task.get_result": lambda it: tasks.hello.get_result(str(it.task)),
    "backwave.find_jobs": lambda it: backwave.find_jobs(workflow=it.failed),
    "backwave.workflow after": lambda it: (
        backwave.chain(child.options(after=it.done).s("x")).enqueue().name
    ),
    "backwave.enqueue after": lambda it: child.options(after=it.done).enqueue("x").created,
    **{
        f"JobContext.{name}": lambda it, name=name: reading(it.done, name)
        for name in ("output_of", "state_of")
    },
    "JobContext.aoutput_of": lambda it: reading(it.done, "aoutput_of"),
    **{f"operations.{name}": operation_call(name, ["later"]) for name in ("cancel", "run_now")},
    "operations.requeue": operation_call("requeue", ["dead"]),
    "operations.count_dependents": operation_call("count_dependents", ["parent"]),
    "operations.find_parts": operation_call("find_parts", ["gathering"]),
    "operations.find_repeats": operation_call("find_repeats", ["repeat"]),
    "operations.find_outdated": operation_call("find_outdated", ["outdated"]),
    "operations.find_overlaps": operation_call("find_overlaps", ["outdated"]),
    "operations.end_wait": operation_call("end_wait", "waiting", None),
    "operations.send_event": operation_call("send_event", "waiting", "go", 1),
    "operations.on_jobs": lambda it: list(
        operations.on_jobs(
            "move", [it.later, it.waiting], actor=backwave.Actor(name="e"), now=it.now, priority=5
        )
    ),
    "operations.cancel_workflow": operation_call("cancel_workflow", "live"),
    "operations.restart_workflow": operation_call("restart_workflow", "failed"),
    "operations.retry_workflow": operation_call(
        "retry_workflow", "failed", scope=backwave.RetryScope.FAILED
    ),
    "backwave_why": lambda it: capture_command_output("backwave_why", it.dead),
    "backwave_cancel": lambda it: capture_command_output("backwave_cancel", it.later),
    "backwave_cancel many": lambda it: capture_command_output(
        "backwave_cancel", f"--workflow={it.live}"
    ),
    **{
        f"{name}{label}": lambda it, name=name, more=more: capture_command_output(
            name, *([f"--workflow={it.failed}", *more] if more else [it.dead])
        )
        for name, extra in (
            ("backwave_requeue", "--reason=x"),
            ("backwave_delete", "--number=2"),
            ("backwave_dismiss", "--reason=x"),
        )
        for label, more in (("", []), (" many", [extra]), (" dry", ["--dry-run"]))
    },
    "backwave_correct": lambda it: capture_command_output(
        "backwave_correct", it.dead, f"--args={json.dumps(OTHER_ARGUMENTS)}"
    ),
    "backwave_run_now": lambda it: capture_command_output("backwave_run_now", it.later),
    "backwave_rerun": lambda it: capture_command_output("backwave_rerun", it.done),
}
#: Each way takes the name of an owner. It must leave alone one that other tenants' jobs may have.
OWNER_CHANGES = {
    **{
        f"operations.{name}": partial(getattr(operations, name), **AS_OTHER_TENANT_ACTOR)
        for name in ("close_owner", "erase_owner", "reopen_owner")
    },
    **{
        f"backwave_owner {action}": partial(capture_command_output, "backwave_owner", action)
        for action in ("close", "erase", "reopen")
    },
}
#: These report on the whole system. They must show no job's ID or data.
REPORTS = {
    "backwave.status": backwave.status,
    "views.health": lambda: views.health(RequestFactory().get("/")).text,
    "views.metrics": lambda: views.metrics(token=None)(RequestFactory().get("/")).text,
    **{
        f"backwave_{name}": partial(capture_command_output, f"backwave_{name}")
        for name in ("status", "failures", "metrics", "doctor", "purge")
    },
}
#: Other scenarios try these from another tenant.
COVERED_BY_SCENARIOS = {
    "admin.BackwaveJobsAdminMixin": "browsing",
    "admin.BackwaveOwnerAdminMixin": "browsing",
    "backwave.on_outcome": "observing",
    "backwave.owned_by": "closing_owners",
    "backwave.current_owner": "closing_owners",
}
#: These take no stored job, or only one that a way above has given them.
WITHOUT_JOB_ACCESS = {
    "JobHandle": "id created",
    "WorkflowHandle": "id",
    "BackwaveBackend": "check enqueue aenqueue validate_task",
    "backwave": "add_schedule aenqueue chain context current job job_of job_options parallel "
    "schedule service save_schedule delete_schedule enqueue_many aenqueue_many",
    "operations": "target_states actor_for dependents_of left_out tally redact_conditions pause "
    "resume set_limit limit_queue rate_queue limit_key rate_key open_queue drain pause_schedule "
    "resume_schedule trigger_schedule save_schedule delete_schedule acknowledge_failure "
    "run_job_type purge purge_steps acknowledge_schedule lift_hold adopt pause_all resume_all "
    "pause_job_type resume_job_type",
    "": "runpumps backwave_enqueue backwave_import_beat backwave_limit backwave_pause "
    "backwave_resume backwave_window backwave_preflight "
    "backwave_manifest backwave_adopt",
}


def list_public_api():
    """Return the public functions, commands and members of handles."""
    names = {name for name, app in get_commands().items() if "backwave" in str(app)}
    for kind in (JobHandle, WorkflowHandle):
        names |= {f"{kind.__name__}.{name}" for name in vars(kind) if name[0] != "_"}
    methods = inspect.getmembers(BackwaveBackend, inspect.isfunction)
    names |= {f"BackwaveBackend.{name}" for name, _method in methods if name[0] != "_"}
    names |= {f"admin.{name}" for name in dir(admin) if name.endswith("Mixin")}
    names |= {f"JobContext.{name}" for name in dir(backwave.JobContext) if name.endswith("_of")}
    for label, module in (("backwave", backwave), ("operations", operations), ("views", views)):
        for name, function in inspect.getmembers(module, inspect.isfunction):
            is_own = function.__module__ == module.__name__
            if name[0] != "_" and (is_own or module is backwave):
                names.add(f"{label}.{name}")
    return names


def enqueue_all(harness):
    failed = backwave.chain(reset.s(SECRET), child.s("never")).enqueue()
    ids = {
        "done": tasks.plain.enqueue(SECRET).id,
        "task": tasks.hello.enqueue().id,
        "dead": reset.enqueue(SECRET).id,
        "later": child.options(delay=3600).enqueue(SECRET).id,
        "waiting": waiting.enqueue().id,
        "gathering": gathering.enqueue().id,
        "repeat": reset.options(unique="again", if_duplicate="allow_after_failure")
        .enqueue(SECRET)
        .id,
        "outdated": reset.options(unique="index", if_duplicate="allow_after_failure")
        .enqueue(SECRET)
        .id,
        "failed": failed.id,
        "parent": Job.objects.get(workflow=failed.id, state="scheduled").pk,
        "live": backwave.chain(child.options(delay=3600).s("x")).enqueue().id,
    }
    harness.run_until_idle()
    tasks.plain.options(unique="again", if_duplicate="allow_after_failure").enqueue("again").wait(5)
    reset.options(unique="index", if_duplicate="allow_after_failure").enqueue(SECRET).wait(5)
    Job.objects.filter(unique_key="index").update(if_duplicate="debounce")
    backwave.save_schedule("yearly", "0 0 1 1 *", job=child.s("x"), no_overlap=True)
    of_schedule = Job.objects.filter(pk__in=[ids["outdated"], ids["later"]])
    of_schedule.update(schedule=Schedule.objects.get(no_overlap=True).name)
    return ids


def snapshot_rows():
    return [list(model.objects.order_by("pk").values()) for model in (Job, Checkpoint)]


def try_in_schema(access_path, schema, jobs, *, deleted=False):
    """Return what a way answers in a schema, and whether it changed a job. Leaves no trace."""
    with transaction.atomic():
        if deleted:
            Checkpoint.objects.all().delete()
            Job.objects.all().delete()
            Workflow.objects.all().delete()
        before = snapshot_rows()
        with schema_context(schema):
            try:
                answer = repr(access_path(jobs))
            except Exception as error:
                answer = f"raised {type(error).__name__}"
        has_changed = snapshot_rows() != before
        transaction.set_rollback(True)
    return answer, has_changed


def find_schemas_that_change(owner, change, *, is_closed):
    """Return the schemas from which a way changes the status of an owner of acme's job."""
    schemas = []
    for schema in ("acme", "globex", "public"):
        with transaction.atomic():
            with schema_context("acme"):
                child.options(owner=owner, delay=60).enqueue("x")
            if is_closed:
                operations.close_owner(owner, actor="ada")
            before = operations.owner_status(owner)
            with schema_context(schema), suppress(backwave.InvalidOption):
                change(owner)
            if operations.owner_status(owner).state != before.state:
                schemas.append(schema)
            transaction.set_rollback(True)
    return schemas


def try_owner_changes():
    """Return the ways that change an owner from a wrong schema, and those that wrongly don't."""
    acme, globex = (Tenant.objects.get(schema_name=name).pk for name in ("acme", "globex"))
    allowed_by_owner = {
        "acme/auth.user:1": {"acme", "public"},
        "acme/team 7": {"acme", "public"},
        f"tenants.tenant:{acme}": {"acme", "public"},
        f"tenants.tenant:{globex}": {"globex", "public"},
        "team 7": {"public"},
        "tenants.domain:1": {"public"},
    }
    leaks, blocked = [], []
    for (name, change), owner in product(OWNER_CHANGES.items(), allowed_by_owner):
        allowed = allowed_by_owner[owner]
        schemas = set(find_schemas_that_change(owner, change, is_closed="reopen" in name))
        leaks += [(name, owner, schema) for schema in schemas - allowed]
        blocked += [(name, owner, schema) for schema in allowed - schemas]
    return leaks, blocked


def reaching(_tenants):
    with Harness(raises=False) as harness:
        with schema_context("acme"):
            ids = enqueue_all(harness)
        jobs = SimpleNamespace(now=harness.now, **ids)
        leaks, blocked = try_owner_changes()
        for name, access_path in ACCESS_PATHS.items():
            gone = try_in_schema(access_path, "globex", jobs, deleted=True)
            if try_in_schema(access_path, "globex", jobs) != gone:
                leaks.append(name)
            blocked += [
                (name, x) for x in ("acme", "public") if try_in_schema(access_path, x, jobs) == gone
            ]
        for name in ("JobHandle.send", "JobHandle.cancel", "WorkflowHandle.cancel"):
            with TestCase().assertLogs("backwave.job", "WARNING"):  # Callers ignore the answer.
                try_in_schema(ACCESS_PATHS[name], "globex", jobs)
        private = [SECRET, *map(str, ids.values())]
        for name, report in REPORTS.items():
            text, has_changed = try_in_schema(lambda _it, report=report: report(), "globex", jobs)
            if has_changed or text.startswith("raised") or any(x in text for x in private):
                leaks.append(name)
    others = {
        f"{kind}.{x}".lstrip(".")
        for kind, names in WITHOUT_JOB_ACCESS.items()
        for x in names.split()
    }
    rows = (*ACCESS_PATHS, *OWNER_CHANGES, *REPORTS, *COVERED_BY_SCENARIOS)
    listed = {name.split()[0] for name in rows} | others
    return {"leaks": leaks, "blocked": blocked, "without a row": sorted(list_public_api() - listed)}


def observing(_tenants):
    """An operator in the public schema cancels a job. Its observer reads it, and another one."""
    observed = []

    @backwave.job("tenants.observer")
    def observer(event: backwave.OutcomeEvent):
        for each in jobs:
            with suppress(backwave.JobGone):
                observed.append(JobHandle(each.id).history().arguments["name"])

    backwave.on_outcome("cancelled")(observer)
    with Harness() as harness:
        jobs = []
        for name in ("acme", "globex"):
            with schema_context(name):
                jobs.append(child.options(delay=60).enqueue(name))
        jobs[0].cancel(**AS_OTHER_TENANT_ACTOR)
        harness.run_until_idle()
    return observed


def recovering(_tenants):
    """Each tenant's job fails. The same key then succeeds in globex only, and is purged."""
    with Harness(raises=False) as harness:
        jobs = {}
        for name in ("acme", "globex"):
            with schema_context(name):
                jobs[name] = (
                    reset.options(unique="charge:1", if_duplicate="allow_after_failure")
                    .enqueue(name)
                    .wait(5)
                    .id
                )
        with schema_context("globex"):
            child.options(unique="charge:1", if_duplicate="allow_after_failure").enqueue(
                "paid"
            ).wait(5)
        observed = []
        for days in (1, 8):
            harness.advance(days=days)
            operations.purge(now=harness.now)
            repeats = operations.find_repeats(jobs.values())
            observed.append([name for name, job_id in jobs.items() if job_id in repeats])
    return observed
