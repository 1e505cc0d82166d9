import os
import re
import signal
import socket
import subprocess
import sys
from itertools import takewhile
from urllib.request import urlopen

import pytest
from django.db import connection

from tests.support.paths import ROOT
from tests.support.waiting import until

pytestmark = pytest.mark.long

MANAGE = ROOT / "testproject" / "manage.py"
SECONDS = 150
TIMEOUTS = "print(backwave.find_jobs(type='shop.track_parcel')[0].history().attempts)"
WAITING_REPORT = "backwave.find_jobs(limit_key='customer-reports:1', state='scheduled')[0]"
WHY_NOT_SHIPPED = "print(backwave.find_jobs(type='shop.ship', state='scheduled')[0].explain())"
LIVE_PUMP_PID = (
    "from backwave_django.models import Pump; "
    "print(*{pump.pid for pump in Pump.objects.filter(stopped_at=None)})"
)
SHUT_DOWN_PUMPS = (
    "from backwave_django.models import Pump; "
    "[backwave.operations.drain(pump.pk, actor='a') for pump in Pump.objects.all()]"
)
WORKFLOW_STATUS = (
    "from backwave_django.models import Workflow; "
    "print(backwave.WorkflowHandle(Workflow.objects.get(name__startswith='fulfil').pk).status)"
)


def demo(tmp_path, *arguments):
    environ = {**os.environ, "SHOP_VAR_DIR": str(tmp_path)}
    return subprocess.run(
        [sys.executable, str(MANAGE), "demo", *arguments],
        env=environ,
        cwd=tmp_path,
        capture_output=True,
        text=True,
        timeout=SECONDS,
        check=False,
    )


@pytest.mark.database("sqlite")
def test_demo_works_off_its_orders_on_sqlite_and_goes_on_with_what_was_left(tmp_path):
    done = demo(tmp_path, "--orders", "20")
    assert done.returncode == 0, done.stdout + done.stderr
    assert "SQLite" in done.stdout
    assert "110 of 110 jobs have ended" in done.stdout
    assert "succeeded" in done.stdout
    assert "dead_lettered" in done.stdout
    assert "The first job has succeeded" in done.stdout
    assert "card declined" in done.stdout
    assert re.search(r"search +50 order lines in \d calls?", done.stdout)
    assert "runserver" in done.stdout
    more = demo(tmp_path, "--orders", "21", "--keep")
    assert more.returncode == 0, more.stdout + more.stderr
    assert "Imported 1 order with 4 jobs" in more.stdout
    assert "114 of 114 jobs have ended" in more.stdout


@pytest.mark.database("postgresql")
def test_demo_works_off_its_orders_on_postgresql(tmp_path):
    done = demo(tmp_path, "--postgres", "--orders", "20")
    assert done.returncode == 0, done.stdout + done.stderr
    assert "PostgreSQL 18" in done.stdout
    assert "110 of 110 jobs have ended" in done.stdout
    assert "succeeded" in done.stdout
    assert "dead_lettered" in done.stdout


@pytest.mark.database("mysql")
@pytest.mark.django_db
def test_demo_uses_a_database_of_its_own_on_the_server_of_the_url(tmp_path):
    done = demo(tmp_path, "--orders", "20")
    assert done.returncode == 0, done.stdout + done.stderr
    assert connection.display_name in done.stdout
    assert "110 of 110 jobs have ended" in done.stdout
    with connection.cursor() as cursor:
        assert cursor.execute("SHOW DATABASES WHERE `Database` REGEXP '^shop_[0-9]+$'") == 0


def test_demo_refuses_to_keep_a_private_server(tmp_path):
    done = demo(tmp_path, "--postgres", "--keep")
    assert done.returncode == 1
    assert "--keep goes with SQLite" in done.stderr


def assert_carrier_is_held_and_lift_it(shell):
    assert "An outage began" in shell(WHY_NOT_SHIPPED)
    shell("backwave.operations.lift_hold('parcel-carrier', actor='a')")


def assert_large_order_ships_once_approved(shell):
    (approval,) = shell(
        "print(*(job.id for job in backwave.find_jobs(type='shop.approve_and_ship')))"
    ).split()
    shell(f"backwave.JobHandle('{approval}').send('approval', 'approved')")
    assert shell(f"print(backwave.JobHandle('{approval}').wait(90).output)") == "2"


def assert_pump_is_replaced(shell, served):
    shell(SHUT_DOWN_PUMPS)
    assert any("Starting a new one" in line for line in served.stdout)
    pid = until(lambda: shell(LIVE_PUMP_PID), seconds=60)
    os.kill(int(pid), getattr(signal, "SIGKILL", signal.SIGTERM))
    assert any("has died. Starting a new one" in line for line in served.stdout)


@pytest.mark.database("sqlite")
@pytest.mark.timeout(400)
def test_served_demo_has_its_scenes_and_each_can_be_acted_on(tmp_path):
    place = tmp_path / "demo"
    environ = {"SHOP_VAR_DIR": str(place), "DATABASE_URL": f"sqlite:///{place}/db.sqlite3"}

    def shell(code):
        script = f"import backwave_django as backwave; {code}"
        command = [sys.executable, MANAGE, "shell", "-v0", "-c", script]
        return subprocess.check_output(command, env=os.environ | environ, text=True).strip()

    def count(conditions):
        return int(shell(f"print(len(backwave.find_jobs({conditions})))"))

    with socket.create_server(("127.0.0.1", 0)) as probe:
        port = str(probe.getsockname()[1])
    command = [sys.executable, MANAGE, "demo", "--serve", "--orders", "5", "--port", port]
    with subprocess.Popen(
        command, env=os.environ | {"SHOP_VAR_DIR": str(tmp_path)}, stdout=subprocess.PIPE, text=True
    ) as served:
        try:
            tour = "".join(takewhile(lambda line: "Ctrl-C" not in line, served.stdout))
            for address in set(re.findall(r"http://\S+[\w/]", tour)):
                with urlopen(address, timeout=60) as page:  # noqa: S310 - the demo's own server
                    assert "login" in page.url
            assert shell(WORKFLOW_STATUS) == "failed"
            assert count("error='GatewayDown', state='dead_lettered'") == 26
            shell("[job.requeue(actor='a') for job in backwave.find_jobs(error='GatewayDown')]")
            assert_carrier_is_held_and_lift_it(shell)
            assert_large_order_ships_once_approved(shell)
            # The first 5 orders, the 25 of the outage, two others, and the workflow's charge.
            until(lambda: count("type='shop.charge', state='succeeded'") == 33, seconds=90)
            assert count("type='shop.index_lines', state='dead_lettered'") == 1
            until(lambda: shell(WORKFLOW_STATUS) == "succeeded", seconds=90)
            until(lambda: count("type='shop.export_orders', state='succeeded'"), seconds=90)
            until(
                lambda: shell(f"print({WAITING_REPORT}.explain()[0].code)") == "limit", seconds=90
            )
            until(lambda: "in ask_carrier" in shell(TIMEOUTS), seconds=90)
            assert_pump_is_replaced(shell, served)
        finally:
            served.terminate()
        assert served.wait(SECONDS) == 0
