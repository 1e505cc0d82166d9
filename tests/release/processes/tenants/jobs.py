import asyncio
import threading

from django.contrib.auth.models import Group
from django.contrib.contenttypes.models import ContentType
from django.db import connection, transaction
from django_tenants.utils import schema_context

import backwave_django as backwave
from tests.release.processes.tenants import copies, coroutines, kinds  # noqa: F401 - more jobs
from tests.release.processes.tenants.models import Tenant


def current_schema():
    return connection.schema_name


def current_key():
    return connection.tenant.pk


@backwave.job("tenants.child")
def child(name):
    Group.objects.create(name=name)


def parent(name):
    child(name)
    transaction.on_commit(lambda: child.enqueue(f"{name} child"))


async def on_loop(name):
    await Group.objects.acount()  # The next call gets a session that has been reset.
    await asyncio.sleep(0.05)
    await Group.objects.acreate(name=name)
    await child.aenqueue(f"{name} child")


async def flowing(name):
    await Group.objects.acreate(name=name)
    async with backwave.workflow("steps") as flow:
        flow.add(child, f"{name} child")


@backwave.job("tenants.content_type")
def content_type(schema):
    """Look a content type up after another thread has done so in ``schema``."""

    def other():
        with schema_context(schema):
            ContentType.objects.get_for_model(Group)
            looked.set()
            done.wait()
        connection.close()

    looked, done = threading.Event(), threading.Event()
    thread = threading.Thread(target=other)
    thread.start()
    looked.wait(60)
    try:
        return ContentType.objects.get_for_model(Group).pk
    finally:
        done.set()
        thread.join()


KINDS = {
    "plain": backwave.job("tenants.plain")(parent),
    "atomic": backwave.job("tenants.atomic", atomic=True)(parent),
    "apart": backwave.job("tenants.apart", own_process=True)(parent),
    "async": backwave.job("tenants.async")(on_loop),
    "flow": backwave.job("tenants.flow")(flowing),
}


@backwave.job("tenants.who")
def who():
    return [type(connection.tenant).__name__, getattr(connection.tenant, "domain_url", None)]


@backwave.job("tenants.reset")
def reset(link):
    raise backwave.GiveUp(link)


@backwave.job("tenants.debounced", unique="index", debounce=3600)
def debounced(name):
    child(name)


@backwave.job("tenants.gather_receipt", retry=backwave.Retry(max_attempts=1))
def gather_receipt(ctx: backwave.JobContext = backwave.context()):
    ctx.gather("parts", [child.options(unique="receipt:1", if_duplicate="reject").s("part")])


def _holding(name, by):
    limit = backwave.Limit(f"{name}:*", 1, by=by)

    @backwave.job(f"tenants.{name}", limit=limit, retry=backwave.Retry(max_attempts=1))
    def call(customer):
        raise backwave.RetryAfter(60, hold=limit)

    return call


HOLDING = (
    _holding("shared", lambda customer: customer),
    _holding("separate", lambda customer: f"{connection.schema_name}:{customer}"),
)


def _drop_from_elsewhere(how):
    """Delete the current tenant on another connection, as an administrator would."""
    schema = connection.schema_name

    def drop():
        tenant = Tenant.objects.get(schema_name=schema)
        if how == "schema":
            with connection.cursor() as cursor:
                cursor.execute(f"DROP SCHEMA {schema} CASCADE")
        else:
            tenant.delete(force_drop=how == "both")
        connection.close()

    thread = threading.Thread(target=drop)
    thread.start()
    thread.join()


def _delete_groups():
    Group.objects.filter(name="kept").update(name="deleted")


@backwave.job("tenants.between_checkpoints")
def between_checkpoints(how, ctx=backwave.context()):
    with ctx.checkpoint(1):
        _delete_groups()
    _drop_from_elsewhere(how)
    with ctx.checkpoint(2):
        _delete_groups()


@backwave.job("tenants.inside_a_checkpoint")
def inside_a_checkpoint(how, ctx=backwave.context()):
    with ctx.checkpoint(1):
        _drop_from_elsewhere(how)
        _delete_groups()


@backwave.job("tenants.before_a_step")
def before_a_step(how, ctx=backwave.context()):
    _drop_from_elsewhere(how)
    ctx.remember("delete", _delete_groups)


@backwave.job("tenants.inside_an_atomic_job", atomic=True)
def inside_an_atomic_job(how):
    _drop_from_elsewhere(how)
    _delete_groups()


@backwave.job("tenants.leaving", atomic=True)
def leaving(_how):
    connection.tenant.delete(force_drop=True)


INTERRUPTED = (between_checkpoints, inside_a_checkpoint, before_a_step, inside_an_atomic_job)
