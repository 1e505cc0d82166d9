"""Patroni, with the settings of the guide: a failover to a synchronous standby loses nothing."""

from pathlib import Path

import pytest
from django.db import connection

from backwave_django.store.reads.server import has_asynchronous_standby
from tests.release.docs.pages import Guide
from tests.release.processes.clusters import servers
from tests.support.waiting import until

pytestmark = [pytest.mark.database("postgresql"), pytest.mark.long]
GUIDE = Guide("operate/grow.md")


@pytest.fixture
def members(need_program):
    found = sorted(Path("/usr/lib/postgresql").glob("*/bin/pg_basebackup"))
    if not found:
        pytest.skip("needs the package postgresql, which is not installed")
    program, etcd = need_program("patroni"), need_program("etcd")
    with servers.patroni_cluster(program, etcd=etcd, programs=found[-1].parent) as members:
        yield members


def test_doctor_warns_of_an_asynchronous_standby(transactional_db, members, shop):
    leader, standby = members
    shop.open(NAME="postgres", USER="postgres", HOST=servers.HOST, PORT=leader.port)
    assert "asynchronous" not in shop.run("backwave_doctor")
    with connection.cursor() as cursor:
        cursor.execute("CREATE ROLE plain; SET ROLE plain")
        assert not has_asynchronous_standby()
        cursor.execute("SET synchronous_commit = local")
        assert has_asynchronous_standby()
        cursor.execute("RESET synchronous_commit")
    leader.change_cluster_settings(synchronous_mode=False)
    until(has_asynchronous_standby)
    assert "The standby is asynchronous" in shop.run("backwave_doctor")
    servers.kill_tree(standby.process)
    until(lambda: not has_asynchronous_standby())


def test_leader_is_killed_under_load(transactional_db, members, shop):
    leader, standby = members
    recipe = GUIDE.block("target_session_attrs")
    recipe = recipe.replace("db1.internal,db2.internal", f"{servers.HOST},{servers.HOST}")
    recipe = recipe.replace("5432,5432", f"{standby.port},{leader.port}")
    database = {"NAME": "postgres", "USER": "postgres", "PASSWORD": ""}
    exec(recipe, {"DATABASES": {"default": database}})  # noqa: S102 - our own documentation
    shop.open(**database)
    for _ in range(3):
        shop.serve()
    shop.order_until(lambda: len(shop.ledger.of("charged")) >= 100)
    servers.kill_tree(leader.process)
    before = len(shop.confirmed)
    shop.order_until(lambda: len(shop.confirmed) >= before + 100)
    assert standby.has_role("primary")
    shop.audit()
