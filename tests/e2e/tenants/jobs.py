import asyncio

from django.contrib.auth.models import Group
from django.db import connection, transaction

import backwave_django as backwave


def current_schema():
    return connection.schema_name


@backwave.job("tenants.child")
def child(name):
    Group.objects.create(name=name)


def parent(name):
    child(name)
    transaction.on_commit(lambda: child.enqueue(f"{name} child"))


async def on_loop(name):
    await asyncio.sleep(0.05)
    await Group.objects.acreate(name=name)
    await child.aenqueue(f"{name} child")


KINDS = {
    "plain": backwave.job("tenants.plain")(parent),
    "atomic": backwave.job("tenants.atomic", atomic=True)(parent),
    "apart": backwave.job("tenants.apart", own_process=True)(parent),
    "async": backwave.job("tenants.async")(on_loop),
}


@backwave.job("tenants.who")
def who():
    return [type(connection.tenant).__name__, getattr(connection.tenant, "domain_url", None)]


@backwave.job("tenants.reset")
def reset(link):
    raise backwave.GiveUp(link)
