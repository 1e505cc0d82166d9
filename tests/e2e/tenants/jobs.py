import asyncio
import json
import subprocess
import sys

from django.contrib.auth.models import Group
from django.db import connection, transaction
from django_tenants.utils import schema_context

import backwave_django as backwave

SCHEMAS = ("acme", "globex")


def current_schema():
    return None if connection.schema_name == "public" else connection.schema_name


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


def main():
    with connection.cursor() as cursor:
        for schema in SCHEMAS:
            cursor.execute(f"CREATE SCHEMA {schema}")
            cursor.execute(f"CREATE TABLE {schema}.auth_group (LIKE auth_group INCLUDING ALL)")
    try:
        for kind, job_type in KINDS.items():
            for schema in (*SCHEMAS, "public"):
                with schema_context(schema):
                    job_type.enqueue(f"{schema} {kind}")
        subprocess.run([sys.executable, "-m", "django", "runpumps", "--drain"], check=True)
        found = {}
        for schema in (*SCHEMAS, "public"):
            with schema_context(schema):
                found[schema] = sorted(Group.objects.values_list("name", flat=True))
        sys.stdout.write(f"\n{json.dumps(found)}\n")
    finally:
        with connection.cursor() as cursor:
            cursor.execute(f"DROP SCHEMA {', '.join(SCHEMAS)} CASCADE")
