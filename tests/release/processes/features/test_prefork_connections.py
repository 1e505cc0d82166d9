"""Celery's prefork pool has many processes, so each may keep only one connection open."""

import pytest
from django.db import connection

from backwave_django.models import Job, Pump
from tests.release.processes.faults.servers import count_sessions
from tests.release.processes.studio.project import PREFORK, studio  # noqa: F401 - a fixture

PROCESSES = 12


@pytest.mark.long
@pytest.mark.database("postgresql")
@pytest.mark.not_on_pool("uses Celery's prefork pool")
def test_an_idle_pool_has_one_connection_for_each_process_and_one_listener(studio, runner):  # noqa: F811
    studio.configure(PREFORK, f"CELERY_WORKER_CONCURRENCY = {PROCESSES}")
    pump = studio.start("runpumps")
    runner.until(lambda: Pump.objects.count() == PROCESSES)
    runner.until(lambda: any(name.startswith("backwave:hints") for name in count_sessions()))
    assert [name for name in count_sessions() if ":hints:" in name] == [
        f"backwave:hints:{pump.pid}"
    ]
    runner.until(lambda: sum(count_sessions().values()) == PROCESSES + 1)


@pytest.mark.long
@pytest.mark.database("postgresql")
@pytest.mark.not_on_pool("uses Celery's prefork pool")
def test_a_pool_compares_its_need_with_the_limit_of_its_role(studio):  # noqa: F811
    role = f"{connection.settings_dict['NAME']}_limited"
    studio.configure(
        PREFORK,
        f"CELERY_WORKER_CONCURRENCY = {PROCESSES}",
        f"DATABASES['default'] |= {{'USER': {role!r}, 'PASSWORD': 'limited'}}",
    )
    with connection.cursor() as cursor:
        cursor.execute(
            f"CREATE ROLE \"{role}\" LOGIN PASSWORD 'limited' CONNECTION LIMIT 20"
            " IN ROLE pg_read_all_data"
        )
        try:
            log = studio.manage("runpumps", "--dry-run")
        finally:
            cursor.execute(f'DROP ROLE "{role}"')
    assert (
        "keep 13 database connections open, and up to 25 while jobs run, but the role's "
        "CONNECTION LIMIT allows 20"
    ) in log


@pytest.mark.long
@pytest.mark.database("postgresql", "sqlite")
@pytest.mark.not_on_pool("uses Celery's prefork pool")
def test_the_main_process_wakes_the_pool_for_new_jobs(studio, runner):  # noqa: F811
    never = {"POLL_INTERVAL": 600, "MAX_POLL_INTERVAL": 600, "MAINTENANCE_INTERVAL": 600}
    studio.configure(PREFORK, f"BACKWAVE['GROUPS']['default'] = {never}")
    pump = studio.start("runpumps")
    runner.until(Pump.objects.exists)
    for count in (1, 2):
        studio.shell("tasks.look.delay()")
        runner.until(lambda count=count: Job.objects.filter(state="succeeded").count() == count)
    pump.terminate()
    assert pump.wait() == 0
