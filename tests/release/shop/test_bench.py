"""The benchmark hosts databases as its options say, and counts real connections."""

import json
import subprocess
import sys
from argparse import ArgumentParser
from contextlib import ExitStack
from itertools import islice
from urllib.parse import urlsplit

import psycopg
import pytest
from django.core.management import CommandError, call_command

from testproject.bench.durations import rounds_lasting
from testproject.bench.hosting import Hosting, add_hosting_options
from testproject.bench.tls import find_postgres_with_tls
from tests.support.paths import ROOT

pytestmark = pytest.mark.long


@pytest.fixture
def tls_options(setup, need_program):
    need_program("openssl")
    if "--pooler" in setup:
        need_program("pgbouncer")
    if "--mariadb" in setup:
        need_program("mariadbd")
        pytest.importorskip("MySQLdb")
    else:
        try:
            find_postgres_with_tls()
        except CommandError as error:
            pytest.skip(str(error))
    return ["--tls", *setup.split()]


@pytest.fixture
def hosted_url(tls_options):
    parser = ArgumentParser()
    add_hosting_options(parser)
    with ExitStack() as stack:
        hosting = Hosting(stack, vars(parser.parse_args(tls_options)))
        yield hosting.create_database("shop")["DATABASE_URL"]


def run_round(*options):
    command = [sys.executable, "testproject/manage.py", "bench", "--json", "--repeat=1"]
    figures = json.loads(subprocess.check_output([*command, "--slots=2", *options], cwd=ROOT))
    assert figures["ran_once"]
    return figures


@pytest.mark.parametrize("setup", ["--postgres", "--postgres --pooler=session --delay=1"])
def test_postgresql_needs_tls_and_a_scram_password(hosted_url):
    psycopg.connect(hosted_url, require_auth="scram-sha-256").close()
    with pytest.raises(psycopg.OperationalError, match=r"no encryption|SSL required"):
        psycopg.connect(hosted_url, sslmode="disable")
    with pytest.raises(psycopg.OperationalError, match="authentication failed"):
        psycopg.connect(hosted_url.replace("@", "wrong@"))


@pytest.mark.database("mysql")
@pytest.mark.parametrize("setup", ["--mariadb"])
def test_mariadb_needs_tls_and_a_password(hosted_url):
    driver, url = pytest.importorskip("MySQLdb"), urlsplit(hosted_url)
    account = {"host": url.hostname, "port": url.port, "user": url.username}
    driver.connect(**account, password=url.password, ssl_mode="REQUIRED").close()
    for password, mode in ((url.password, "DISABLED"), ("wrong", "REQUIRED")):
        with pytest.raises(driver.OperationalError, match="Access denied"):
            driver.connect(**account, password=password, ssl_mode=mode)


@pytest.mark.parametrize(
    "setup",
    [
        "--postgres --prometheus",
        "--postgres --pooler=transaction",
        pytest.param("--mariadb", marks=pytest.mark.database("mysql")),
    ],
)
def test_each_new_connection_is_counted(setup, tls_options):
    figures = run_round(*tls_options, "--workload=orm", "--jobs=40", "--connections=new_session")
    assert figures["connections_per_job"] == pytest.approx(1, abs=0.2)
    assert figures["environment"]["tls"]
    assert ("prometheus" in figures["environment"]["engine"]) == ("prometheus" in setup)


def test_reused_connections_are_not_counted():
    figures = run_round("--postgres", "--workload=async-queries", "--seconds=0.1")
    assert figures["connections_per_job"] < 0.2
    assert not figures["environment"]["tls"]


def test_limit_calls_each_function_once_on_threads():
    command = [sys.executable, "testproject/manage.py", "bench", "--json", "--repeat=1"]
    options = ["--postgres", "--slots=3", "--jobs=40", "--workload=orm", "--peer=limit"]
    lines = subprocess.check_output([*command, *options], cwd=ROOT).splitlines()
    (figures,) = (each for each in map(json.loads, lines) if each["contestant"] == "limit")
    assert figures["ran_once"]
    assert figures["threads"] in {1, 2, 3}


def test_manual_has_the_number_of_tables_that_backwave_adds():
    command = [sys.executable, "-m", "testproject.bench.footprint", "--repeat=1"]
    added = json.loads(subprocess.check_output(command, cwd=ROOT))["added"]
    page = (ROOT / "docs/explanation/throughput.md").read_text(encoding="utf-8")
    assert f"{added['tables']} tables" in page


def test_a_round_that_ends_too_soon_is_run_again_with_more_jobs():
    cold = 1
    rates = iter([cold, 500, cold, 500, cold, 1000, cold, 800])
    rounds = rounds_lasting(2, lambda _jobs: {"rate_to_body": next(rates)})
    found = [(each["jobs"], each["seconds"]) for each in islice(rounds, 2)]
    assert found == [(1400, 2.8), (2800, 3.5)]


@pytest.mark.parametrize(
    ("options", "message"),
    [
        ("--tls", "needs --postgres, --mariadb or --mysql"),
        ("--mariadb --pooler=session", "needs --postgres"),
        ("--seconds=0", "positive"),
        ("--seconds=nan", "positive"),
        ("--seconds=2 --jobs=5", "not allowed with"),
        ("--seconds=2 --workload=latency", "does not apply"),
        ("--seconds=2 --compare=HEAD", "instead of --seconds"),
        ("--workload=async-queries --peer=huey", "Only backwave and dramatiq"),
        ("--peer=huey", "needs --postgres"),
    ],
)
def test_options_that_cannot_work_are_refused(options, message):
    with pytest.raises(CommandError, match=message):
        call_command("bench", *options.split())
