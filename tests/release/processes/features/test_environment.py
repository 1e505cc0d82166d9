"""What each kind of job inherits from its project and its process."""

import json
import os
import signal
import sys
from collections import Counter
from contextlib import closing

import pytest

import backwave_django as backwave
from backwave_django.models import Job, Outcome
from tests.release.message_brokers.brokers import Redis
from tests.release.processes.processes import await_death, is_alive
from tests.release.processes.studio.project import PREFORK, studio  # noqa: F401 - a fixture
from tests.support.variants import CELERY_POOLS

# ruff: noqa: F811 - the fixture
pytestmark = pytest.mark.long

SHOP = """
FORCE_SCRIPT_NAME = "/shop"
STATIC_URL = "static/"
LANGUAGE_CODE = "de"
TIME_ZONE = "Asia/Tokyo"
CACHES = {"default": {"BACKEND": "django.core.cache.backends.dummy.DummyCache", "KEY_PREFIX": "s"}}
BACKWAVE["GROUPS"]["default"]["POOL_SIZE"] = 1
"""
CONFIGURED = {
    "url": "/shop/orders/",
    "static": "/shop/static/a.css",
    "urlconf": None,
    "language": "de",
    "zone": "Asia/Tokyo",
    "cache": "s:1:a",
    "database": True,
    "price": "2.66",
    "region": "none",
}
AT_STARTUP = """
from celery import signals

@signals.worker_process_init.connect
def set_up(**_):
    from tests.release.processes.studio import state
    state.set_up()
"""
INSTRUMENTATION = {
    "none": "",
    "sentry": "import sentry_sdk; sentry_sdk.init(traces_sample_rate=1.0)",
    "opentelemetry": """
from opentelemetry import trace
from opentelemetry.instrumentation.celery import CeleryInstrumentor
from opentelemetry.sdk.trace import TracerProvider

trace.set_tracer_provider(TracerProvider())
CeleryInstrumentor().instrument()
""",
    "django-structlog": """
from django_structlog.celery.steps import DjangoStructLogInitStep

INSTALLED_APPS += ["django_structlog"]
DJANGO_STRUCTLOG_CELERY_ENABLED = True
app.steps["worker"].add(DjangoStructLogInitStep)
""",
}


def results(studio):
    """Return the results of Celery's tasks, in the order in which they were sent."""
    tasks = Job.objects.filter(wire_name__startswith="celery:").order_by("id")
    ids = list(tasks.values_list("about", flat=True))
    code = f"import json; print(json.dumps([tasks.app.AsyncResult(i).get(1) for i in {ids}]))"
    return json.loads(studio.shell(code).splitlines()[-1])


def test_each_kind_of_job_sees_the_settings_and_nothing_of_other_code(studio):
    studio.configure(SHOP, AT_STARTUP)
    studio.shell(
        "for _ in range(2):\n"
        "    for job in (jobs.look_sync, jobs.look_async, jobs.look_apart, jobs.look_task):\n"
        "        job.enqueue()\n"
        "    tasks.look.delay(), tasks.look_apart.delay()"
    )
    studio.run_jobs("--drain")
    jobs = Job.objects.exclude(wire_name__startswith="celery:")
    outputs = [backwave.JobHandle(each.pk).refresh().output for each in jobs]
    assert [*outputs, *results(studio)] == [CONFIGURED] * 12


@pytest.mark.parametrize("options", [(), ("--drain",)], ids=["pool", "drain"])
@pytest.mark.not_on_pool("uses Celery's prefork pool")
def test_a_prefork_task_inherits_what_its_process_has_set_up(studio, options):
    studio.configure(SHOP, PREFORK, AT_STARTUP)
    studio.shell("tasks.look.delay(), tasks.look.delay(), tasks.look_apart.delay()")
    studio.run_jobs(*options)
    inherited = CONFIGURED | {
        "url": "/eu/orders/",
        "urlconf": "tests.release.processes.studio.urls",
        "language": "fr",
        "zone": "Europe/Paris",
        "price": "2.67",
        "region": "eu",
    }
    # Django computes STATIC_URL once, so it depends on what has read it first.
    assert [each | {"static": inherited["static"]} for each in results(studio)] == [inherited] * 3


@pytest.mark.parametrize("library", INSTRUMENTATION)
def test_instrumentation_does_not_turn_failed_attempts_into_successes(studio, library):
    studio.configure(INSTRUMENTATION[library])
    studio.shell("tasks.flaky.delay()")
    studio.run_jobs("--drain")
    kinds = Counter(Outcome.objects.values_list("kind", flat=True))
    assert (Job.objects.count(), kinds) == (1, {"failed": 3, "gave_up": 1})


@pytest.mark.not_on_pool("uses Celery's prefork pool")
def test_a_process_of_the_pool_exports_its_spans_before_it_ends(studio):
    studio.configure(
        PREFORK,
        "CELERY_WORKER_MAX_TASKS_PER_CHILD = 2",
        "import tests.release.processes.traced_settings",
    )
    studio.shell("for _ in range(6): tasks.traced.delay()")
    assert studio.run_jobs().count('"name": "in a task"') == 6


@pytest.mark.platform("linux")
@pytest.mark.not_on_pool("uses Celery's prefork pool")
def test_a_fork_runs_the_hooks_that_billiard_runs(studio):
    studio.configure(
        PREFORK,
        "from kombu.utils.compat import register_after_fork",
        "register_after_fork(app, lambda _app: print('after the fork'))",
    )
    studio.shell("tasks.traced.delay()")
    assert studio.run_jobs().count("after the fork") == 1


@pytest.mark.platform("linux")
@pytest.mark.parametrize("pool", CELERY_POOLS)
def test_the_memory_limit_is_checked_after_each_task(studio, pool):
    prefork = f"{PREFORK}\nCELERY_WORKER_MAX_MEMORY_PER_CHILD = 200_000"
    studio.configure(SHOP, prefork if pool == "prefork" else "")
    studio.shell("for _ in range(4): tasks.grow.delay(200)")
    studio.run_jobs(*() if pool == "prefork" else ("--max-memory", "200MB"))
    assert len(set(results(studio))) == 4


@pytest.mark.not_on_pool("uses Celery's prefork pool")
def test_receivers_of_the_logging_signals_can_format_the_handlers(studio):
    studio.configure(
        PREFORK,
        "import logging",
        "from celery import signals",
        "def reformat(logger, **_):",
        "    logger.handlers[0].setFormatter(logging.Formatter(f'<{logger.name}> %(message)s'))",
        "signals.after_setup_logger.connect(reformat)",
        "signals.after_setup_task_logger.connect(reformat)",
    )
    studio.shell("tasks.log.delay()")
    lines = studio.run_jobs().splitlines()
    assert [each for each in lines if "from a task" in each] == ["<celery.task> from a task"]
    assert [each.split()[0] for each in lines if "(celery:log) succeeded" in each] == ["<root>"]


@pytest.fixture
def rendering(studio, tmp_path):
    """A pool in a process group of its own, and the pids of a running task and its program."""
    studio.configure(PREFORK)
    studio.shell(f"tasks.render.delay({str(path := tmp_path / 'pids')!r})")
    pump = studio.start("runpumps", prefix=["setsid"])
    pump.was_signalled = True
    pids = [
        int(each)
        for each in studio.runner.until(lambda: path.exists() and path.read_text()).split()
    ]
    yield pump, pids
    for pid in filter(is_alive, pids):
        os.kill(pid, signal.SIGKILL)


@pytest.mark.not_on_pool("uses Celery's prefork pool")
def test_sigkill_to_the_process_group_ends_the_pool(rendering):
    pump, pids = rendering
    os.killpg(pump.pid, signal.SIGKILL)
    for pid in pids:
        await_death(pid)
    assert pump.wait() == -signal.SIGKILL


@pytest.mark.not_on_pool("uses Celery's prefork pool")
def test_sigusr1_prints_the_stacks(studio, rendering):
    pump, _pids = rendering
    pump.signal(signal.SIGUSR1)
    studio.runner.until(lambda: "most recent call first" in pump.log or not is_alive(pump.pid))
    assert is_alive(pump.pid)


@pytest.mark.not_on_pool("uses Celery's prefork pool")
def test_sighup_lets_the_task_finish(studio, rendering):
    pump, (_task, program) = rendering
    pump.signal(signal.SIGHUP)
    studio.runner.until(lambda: "waiting up to" in pump.log)
    os.kill(program, signal.SIGKILL)
    assert (pump.wait(), Job.objects.get().state) == (0, "succeeded")


def test_async_jobs_share_their_connections_to_redis(studio, tmp_path, need_program):
    need_program("redis-server")
    with closing(Redis(tmp_path)) as server:
        server.start()
        studio.configure(
            'BACKEND = "django.core.cache.backends.redis.RedisCache"',
            f'CACHES = {{"default": {{"BACKEND": BACKEND, "LOCATION": "{server.url}"}}}}',
            'BACKWAVE["GROUPS"]["default"] |= {"POOL_SIZE": 200, "ASYNC_THREADS": 4}',
        )
        studio.shell("jobs.use_cache.enqueue_many([(200,)] * 200)")
        with server.connect() as connection:
            client = connection.default_channel.client
            client.set(":1:arrived", 0)
            before = client.info()["total_connections_received"]
            studio.run_jobs("--drain")
            assert client.info()["total_connections_received"] - before <= 10
    assert Job.objects.filter(state="succeeded").count() == 200


@pytest.mark.not_on_pool("starts no worker")
def test_a_check_says_that_monkey_patches_are_not_supported(studio):
    assert "W080" not in studio.manage("check")
    code = (
        "from gevent import monkey; monkey.patch_all();"
        "from django.core.management import execute_from_command_line; execute_from_command_line()"
    )
    process = studio.runner.start(sys.executable, "-c", code, "check", environ=studio.environ)
    assert (process.wait(), "W080) The monkey patches of gevent" in process.log) == (0, True)


def test_pumps_in_a_web_process_warn_of_monkey_patches(studio):
    code = (
        "from gevent import monkey; monkey.patch_all(); import django, time; django.setup();"
        "from backwave_django.web import with_pumps;"
        "with_pumps(lambda *_: [])({}, None); time.sleep(600)"
    )
    process = studio.runner.start(sys.executable, "-c", code, environ=studio.environ)
    assert studio.runner.until(lambda: "with the monkey patches of gevent" in process.log)


@pytest.mark.not_on_pool("starts no worker")
def test_the_hints_for_an_app_without_a_namespace_lead_to_a_working_setup(studio):
    studio.configure(
        "app.namespace = None",
        "del BACKWAVE['JOB_OPTIONS'], CELERY_IMPORTS, CELERY_BROKER_TRANSPORT_OPTIONS",
        'BROKER_URL = "redis://localhost"',
    )
    hint = 'Set BROKER_URL = "backwave://"'
    output = studio.manage("check")
    assert ("W045" in output, hint in output) == (True, True)
    studio.configure("del BROKER_URL")
    process = studio.start("check")
    assert (process.wait(), "E070" in process.log, hint in process.log) == (1, True, True)
    studio.configure('BROKER_URL = "backwave://"')
    process = studio.start("check")
    assert (process.wait(), 'Set "pool" in BROKER_TRANSPORT_OPTIONS' in process.log) == (1, True)
    studio.configure('BROKER_TRANSPORT_OPTIONS = {"pool": "prefork"}')
    assert "no issues" in studio.manage("check")
