"""Scenarios that run inside the tenants project. Each returns what it observed."""

import json
import os
import re
import subprocess
import sys
from functools import partial
from importlib import import_module
from io import StringIO
from itertools import product

import pytest
from asgiref.sync import async_to_sync, sync_to_async
from django.apps import apps
from django.contrib import admin
from django.contrib.auth.models import Group, User
from django.contrib.messages import get_messages
from django.core.management import CommandError, call_command
from django.db import connection, transaction
from django.db.models.signals import post_migrate
from django.test import Client
from django.utils import translation
from django_tenants.utils import schema_context, tenant_context

import backwave_django as backwave
from backwave_django import monitor
from backwave_django.models import Job, Schedule
from backwave_django.monitor.database import database_clock
from backwave_django.testing import Harness
from tests.release.processes.tenants import copies, request_ids
from tests.release.processes.tenants.coroutines import (
    LOOKING,
    end_without_a_thread,
    hold_the_only_thread,
    leave_a_generator_early,
    read_replica,
    use_shared_thread,
    use_thread_with_a_tenant,
)
from tests.release.processes.tenants.jobs import (
    HOLDING,
    INTERRUPTED,
    KINDS,
    child,
    content_type,
    debounced,
    gather_receipt,
    leaving,
    reset,
    who,
)
from tests.release.processes.tenants.kinds import ENQUEUE_BY_KIND
from tests.release.processes.tenants.models import Domain, Tenant

LIVE_TENANTS = ("acme", "globex", "public")
LOST_TENANTS = ("dropped", "rowless", "schemaless", "replaced")


def execute(sql):
    with connection.cursor() as cursor:
        cursor.execute(sql)


def add_tenant(name):
    tenant = Tenant.objects.create(schema_name=name)
    Domain.objects.create(tenant=tenant, domain=f"{name}.test")
    if name != "public":
        execute(f"CREATE SCHEMA {name}")
        for table in ("auth_group", "auth_user"):
            execute(f"CREATE TABLE {name}.{table} (LIKE {table} INCLUDING ALL)")
    return tenant


def run_scenario(scenario):
    with connection.schema_editor() as editor:
        editor.create_model(Tenant)
        editor.create_model(Domain)
    try:
        observed = scenario({name: add_tenant(name) for name in (*LIVE_TENANTS, *LOST_TENANTS)})
        sys.stdout.write(f"\n{json.dumps(observed)}\n")
    finally:
        connection.set_schema_to_public()
        execute(f"DROP SCHEMA IF EXISTS acme, globex, {', '.join(LOST_TENANTS)} CASCADE")
        execute("DROP TABLE tenants_domain, tenants_tenant")


def drain(**environ):
    command = [sys.executable, "-m", "django", "runpumps", "--drain"]
    subprocess.run(command, env=os.environ | environ, check=True)


def running(tenants):
    jobs, who_handles = {}, {}
    for name, tenant in tenants.items():
        with schema_context(name):
            jobs[name] = [each.enqueue(f"{name} {kind}").id for kind, each in KINDS.items()]
        with tenant_context(tenant):
            who_handles[name] = who.enqueue()
    tenants["dropped"].delete(force_drop=True)
    tenants["rowless"].delete()
    execute("DROP SCHEMA schemaless CASCADE")
    tenants["replaced"].delete(force_drop=True)
    add_tenant("replaced")
    drain()
    groups, job_counts = {}, {}
    for name in (*LIVE_TENANTS, "rowless", "replaced"):
        with schema_context(name):
            groups[name] = sorted(Group.objects.values_list("name", flat=True))
            job_counts[name] = len(backwave.find_jobs(type=who))
    lost = Job.objects.filter(pk__in=[each for name in LOST_TENANTS for each in jobs[name]])
    return {
        "groups": groups,
        "found": job_counts,
        "lost": list(lost.order_by().values_list("state", "run").distinct()),
        "who": {name: who_handles[name].output for name in LIVE_TENANTS},
    }


def running_each_kind(tenants):
    for name in ("acme", "globex"):
        with tenant_context(tenants[name]):
            for kind, enqueue in ENQUEUE_BY_KIND.items():
                enqueue(kind)
    drain()
    return {"kinds": sorted(ENQUEUE_BY_KIND), **read_group_names(*LIVE_TENANTS)}


def looking_from_coroutines(tenants):
    with tenant_context(tenants["acme"]):
        handles = {kind: job_type.enqueue() for kind, job_type in LOOKING.items()}
        handles["thread with a tenant"] = use_thread_with_a_tenant.enqueue()
        handles["closed generator"] = leave_a_generator_early.enqueue()
    with translation.override(None):  # These jobs carry nothing, like those of a declared schedule.
        handles |= {f"{kind} in public": job_type.enqueue() for kind, job_type in LOOKING.items()}
    for name in LIVE_TENANTS:
        with tenant_context(tenants[name]):
            handles[name] = use_shared_thread.enqueue()
    drain()
    return {name: handle.refresh().output for name, handle in handles.items()}


def outliving_contexts(tenants):
    """Each job begins when the one before has ended, except for the last two."""
    handles = []
    for name, job_type in (
        ("acme", copies.use_runner),
        ("globex", copies.use_runner),
        ("public", copies.use_runner),
        ("acme", copies.leave_threads),
        ("globex", copies.ask_left_threads),
    ):
        with tenant_context(tenants[name]):
            handles.append(job_type.enqueue())
    drain(HAS_ONE_SLOT="1")
    with tenant_context(tenants["acme"]):
        handles.append(copies.use_runner_first.enqueue())
    with tenant_context(tenants["globex"]):
        handles.append(copies.use_runner_second.enqueue())
    drain()
    return [handle.refresh().output for handle in handles]


def switching_in_copies(tenants):
    lasting = copies.switch_for_good.enqueue_many(
        [(index,) for index in range(len(copies.LASTING))]
    )
    with tenant_context(tenants["acme"]):
        separate = copies.switch_one_of_two.enqueue_many(
            [(index,) for index in range(len(copies.SEPARATE))]
        )
    drain()
    return [[handle.refresh().output for handle in handles] for handles in (lasting, separate)]


def reading_a_replica(tenants):
    with tenant_context(tenants["acme"]):
        handle = read_replica.enqueue()
    drain()
    return handle.refresh().state, handle.output


def ending_beside_a_busy_thread(_tenants):
    with translation.override(None):
        handle = hold_the_only_thread.enqueue(end_without_a_thread.enqueue().id)
    drain()
    return handle.refresh().state, handle.state == "succeeded" and handle.output


def dropping(_tenants):
    Group.objects.create(name="kept")
    cases = [*product(INTERRUPTED, ("schema", "row", "both")), (leaving, "both")]
    names = [f"running_{number}" for number in range(len(cases))]
    handles = []
    try:
        for name, (job_type, how) in zip(names, cases, strict=True):
            with tenant_context(add_tenant(name)):
                handles.append(job_type.enqueue(how))
        drain()
    finally:
        execute(f"DROP SCHEMA IF EXISTS {', '.join(names)} CASCADE")
    return {
        "states": [handle.refresh().state for handle in handles],
        "public": list(Group.objects.values_list("name", flat=True)),
    }


def scheduling(tenants):
    with Harness() as harness:
        for name in LIVE_TENANTS:
            with tenant_context(tenants[name]):
                backwave.save_schedule("report", every=60, job=child.s(f"of {name}"))
                backwave.save_schedule("gone", every=60, job=child.s("kept"))
        with schema_context("acme"):
            assert [backwave.delete_schedule("gone") for _ in range(2)] == [True, False]
            call = child.s("crossed")
            with pytest.raises(backwave.UsageError, match="save_schedule"):
                backwave.add_schedule("declared", every=60, job=child.s("declared"))
        with schema_context("globex"), pytest.raises(backwave.UsageError, match="acme"):
            backwave.save_schedule("crossed", every=60, job=call)
        with pytest.raises(backwave.UsageError, match="another schedule"):
            backwave.delete_schedule("acme/report")
        harness.advance(seconds=61)
    with Harness(raises=False, schedules=False) as harness:
        with schema_context("acme"):
            for each in HOLDING:
                each.enqueue_many([(7,), (8,)])
        harness.run_until_idle()
    observed = {}
    for name in LIVE_TENANTS:
        with schema_context(name):
            observed[name] = sorted(Group.objects.values_list("name", flat=True))
    Schedule.objects.create(name="new", owner="default", cron="@daily", created_at=database_clock())
    for name in ("acme", "public"):
        with schema_context(name):
            app = apps.get_app_config("backwave")
            post_migrate.send(app, app_config=app, using="default", verbosity=0)
        observed[f"retired by {name}"] = Schedule.objects.exclude(retired_at=None).count()
    return observed


def crossing(tenants):
    """Calls that are made in one place, and enqueued in another."""

    async def view(*, then=None):
        async with backwave.workflow("view") as flow:
            with translation.override("fr"):
                step = flow.add(child, "view")
            if then:
                await sync_to_async(lambda: connection.set_tenant(then))()
        return step

    for number, name in enumerate(("acme", "globex"), 9001):
        execute(f"CREATE TABLE {name}.django_content_type (LIKE django_content_type)")
        execute(
            f"INSERT INTO {name}.django_content_type (id, app_label, model) "  # noqa: S608
            f"VALUES ({number}, 'auth', 'group')"
        )
    with transaction.atomic():
        connection.set_tenant(tenants["acme"])
        call, content_type_job = child.s("call"), content_type.enqueue("globex")
        child.on_commit("commit")
        step = async_to_sync(view)()
        with pytest.raises(backwave.UsageError, match="tenant changed"):
            async_to_sync(view)(then=tenants["globex"])
        connection.set_schema_to_public()
    for enqueue in (call.enqueue, backwave.parallel(call).enqueue):
        with pytest.raises(backwave.InvalidOption, match="created in the tenant 'acme'"):
            enqueue()
    drain()
    with schema_context("acme"):
        groups = sorted(Group.objects.values_list("name", flat=True))
    language = Job.objects.get(pk=step.id).tags["backwave.carry.language"]
    return {"groups": groups, "content_type": content_type_job.output, "language": language}


def colliding(tenants):
    """Two tenants use the same unique key."""
    plain, replacing = (
        child.options(unique="receipt:1", if_duplicate=each) for each in ("reject", "replace")
    )
    with tenant_context(tenants["acme"]):
        replacing.enqueue("replaced")
        first = replacing.enqueue("first")
        waiting = debounced.enqueue_many([("one",), ("two",)])[0]
        assert debounced.enqueue("three").id == waiting.id
        assert plain.enqueue("again").id == first.id
    with tenant_context(tenants["globex"]):
        for enqueue in (
            plain.s("plain").enqueue,
            replacing.s("replacing").enqueue,
            plain.options(if_duplicate="supersede").s("superseding").enqueue,
            debounced.s("four").enqueue,
            backwave.parallel(child.s("beside"), plain.s("step")).enqueue,
        ):
            with pytest.raises(backwave.InvalidOption, match="another tenant's job"):
                enqueue()
        child.options(unique="globex:receipt:1", if_duplicate="allow_after_failure").enqueue("own")
        gathering = gather_receipt.enqueue()
    assert waiting.history().arguments == {"name": "three"}
    for schema in ("acme", "globex"):
        with tenant_context(tenants[schema]):
            child.options(unique="line", if_duplicate="wait").enqueue("in line")
    shared = child.options(unique="report", if_duplicate="reject")
    assert shared.enqueue("public").id == shared.enqueue("again").id
    with request_ids.applied("another request"):
        assert not shared.enqueue("again").created
    for schema, call in (("public", plain), ("public", replacing), ("acme", shared)):
        # Without the tenant's row, a job of the public schema carries no tenant at all.
        for context in (schema_context(schema), tenant_context(tenants[schema])):
            with context, pytest.raises(backwave.InvalidOption, match="another tenant's job"):
                call.enqueue("crossing")
    refused = find_refused_parents(tenants, foreign=first)
    assert refused == (first.id,), refused
    drain()
    assert "another tenant's job" in Job.objects.get(pk=gathering.id).outcomes.get().message
    return read_group_names("acme", "globex", "public")


def find_refused_parents(tenants, *, foreign):
    """A tenant names a job of another tenant as a parent, and one of the public schema."""
    with tenant_context(tenants["public"]):
        allowed = who.enqueue()
    with tenant_context(tenants["globex"]), pytest.raises(backwave.UnknownParent) as refusal:
        child.options(after=[allowed, foreign]).enqueue("refused")
    return refusal.value.missing


def committing(tenants):
    """A transaction ends in another tenant than the one that has registered its callbacks."""
    acme, globex = tenants["acme"], tenants["globex"]

    def enter():
        with tenant_context(globex):
            child.enqueue("entered")

    for outer in (tenants["public"], globex):
        with tenant_context(outer):
            with transaction.atomic(), tenant_context(acme):
                transaction.on_commit(partial(child.enqueue, f"from {outer.schema_name}"))
                transaction.on_commit(child.s(f"call from {outer.schema_name}").enqueue)
                if outer is globex:
                    transaction.on_commit(enter)
            assert connection.tenant is outer
    with tenant_context(acme):
        call = child.s("call")
        constant = import_module("tests.release.processes.tenants.constants").CALL
    with tenant_context(globex):
        constant.enqueue()
        with pytest.raises(backwave.InvalidOption, match="would run in 'globex'"):
            call.enqueue()
    drain()
    return read_group_names("acme", "globex", "public")


def read_group_names(*schemas):
    names = {}
    for name in schemas:
        with schema_context(name):
            names[name] = sorted(Group.objects.values_list("name", flat=True))
    return names


def searching(tenants):
    for name in ("acme", "globex"):
        with tenant_context(tenants[name]):
            who.enqueue()
    # The language has the name of the schema, as with a tenant for each country.
    with tenant_context(tenants["acme"]), translation.override("acme"):
        return len(backwave.find_jobs(type=who))


def harnessed(tenants):
    with tenant_context(tenants["acme"]), Harness() as harness:
        for name in ("acme", "globex", "public"):
            with schema_context(name):
                KINDS["plain"].enqueue(name)
                KINDS["async"].enqueue(f"{name} async")
        harness.advance(seconds=1)
        assert connection.tenant is tenants["acme"]
    return read_group_names(*LIVE_TENANTS)


def linking(tenants):
    jobs = {}
    for name in ("acme", "public"):
        with tenant_context(tenants[name]):
            row = Group.objects.create(pk=1, name="staff")
            jobs[name] = f"/admin/backwave/job/{who.options(about=row).enqueue().id}/change/"
    client, page = Client(headers={"host": "public.test"}), "/admin/auth/group/1/change/"
    client.force_login(User.objects.create_superuser("root"))
    panel = client.get(page).text
    links = {name: [url in panel, page in client.get(url).text] for name, url in jobs.items()}
    for name in ("acme", "public"):
        with tenant_context(tenants[name]):
            about = monitor.read_jobs_about_subject("auth.group:1", clock=database_clock())
        links[name].append([str(each.job.pk) in jobs[name] for each in about])
    return links


def enqueue_about_first_group(tenants, *names):
    for name in names:
        with tenant_context(tenants[name]):
            who.options(about=Group(pk=1)).enqueue()


def capture_command_output(*arguments):
    output = StringIO()
    try:
        call_command(*arguments, "--about=auth.group:1", "--reason=x", stdout=output, stderr=output)
    except CommandError as error:
        output.write(str(error))
    return output.getvalue()


def erasing(tenants):
    erase = ("backwave_delete", "--include-waiting")
    enqueue_about_first_group(tenants, "acme")
    observed = {"one tenant": capture_command_output(*erase)}
    enqueue_about_first_group(tenants, "globex", "public")
    observed["refusals"] = [
        capture_command_output(*erase, "--number=3"),
        capture_command_output("backwave_cancel"),
        capture_command_output("backwave_requeue", "--state=scheduled"),
    ]
    try:
        backwave.find_jobs(about=Group(pk=1))
    except backwave.InvalidOption as error:
        observed["refusals"].append(str(error))
    client, page = Client(headers={"host": "public.test"}), "/admin/backwave/job/"
    client.force_login(User.objects.create_superuser("root"))
    page += "?about=auth.group:1"
    form = {"action": "cancel", "everything": "1", "seen": "0"}
    observed["refusals"] += map(str, get_messages(client.post(page, form).wsgi_request))
    observed["list"] = "belong to" in client.get(page).text
    observed["waiting"] = Job.objects.filter(state="scheduled").count()
    capture_command_output(*erase, "--number=1", "--tag=backwave.carry.tenant=acme")
    with tenant_context(tenants["globex"]):
        capture_command_output(*erase, "--number=1")
    return observed | {"left": [job.tags["backwave.carry.tenant"] for job in Job.objects.all()]}


def admin_urls(key):
    """Yield each address of Backwave's pages, with ``key`` wherever it takes one."""
    for model, page in admin.site._registry.items():
        if model._meta.app_label == "backwave":
            for each in page.urls:
                rest = re.sub(r"<.*?>", str(key), str(each.pattern))
                yield f"/admin/backwave/{model._meta.model_name}/{rest}"


def browsing(tenants):
    clients = {}
    for name in LIVE_TENANTS:
        with tenant_context(tenants[name]):
            row = Group.objects.create(pk=1, name="staff")
            job = reset.options(about=row).enqueue(f"link-of-{name}")
            clients[name] = Client(headers={"host": f"{name}.test"})
            clients[name].force_login(User.objects.create_superuser(name))
    drain()
    backwave_urls = [*admin_urls(job.id), "/admin/backwave/", "/admin/backwave/job/?q=reset"]
    action = {"action": "requeue", "_selected_action": job.id}
    shared = ["/admin/", "/admin/auth/group/1/change/", "/dashboard/"]
    observed = {"routes": len(backwave_urls)}
    for name in ("acme", "public"):
        client = clients[name]
        observed[name] = {
            "pages": [
                client.get(url).status_code for url in (backwave_urls[-1], backwave_urls[-2])
            ],
            "panels": ["/admin/backwave/" in client.get(url).text for url in shared],
            "shared": [client.get(url).status_code for url in shared],
            "owner": [
                all(section in client.get(shared[1]).text for section in ("bw-jobs", "bw-owner")),
                "close-owner" in client.get("/admin/auth/group/").text,
                client.get("/admin/auth/group/1/backwave/close-owner/").status_code,
            ],
        }
    client = clients["acme"]
    answers = (
        each for url in backwave_urls for each in (client.get(url), client.post(url, action))
    )
    return {**observed, "statuses": sorted({each.status_code for each in answers})}


def closing_owners(tenants):
    owners = {"for user": User(pk=1), "for tenant": Tenant(pk=1)}
    names = []
    for (text, owner), schema in product(owners.items(), ("acme", "globex")):
        with schema_context(schema), backwave.owned_by(owner):
            KINDS["plain"].enqueue(text)
            names.append(backwave.current_owner())
    backwave.operations.close_owner(Tenant(pk=1), actor="ada")
    with schema_context("acme"):
        backwave.operations.erase_owner(User(pk=1), actor="ada")
    drain()
    seen = {"names": names, "found": len(backwave.find_jobs(owner="acme/auth.user:1"))}
    for schema in ("acme", "globex"):
        with schema_context(schema):
            seen[schema] = sorted(Group.objects.values_list("name", flat=True))
    return seen
