"""Options hold for a task whose module the pump has not imported when it claims the job."""

import textwrap

import pytest

from backwave_django.core.groups import PumpStopConditions
from backwave_django.core.lifecycle.job import NewJob
from backwave_django.jobs.ids import new_id
from backwave_django.models import Job, Outcome
from backwave_django.store import default_store
from tests.support.pumps.running import RunningNode

pytestmark = pytest.mark.django_db(transaction=True)

HEAD = """
import threading, time
import backwave_django as backwave
from backwave_django.models import Job, Lease
from django.tasks import task
"""


@pytest.fixture
def run(tmp_path, monkeypatch):
    """Write a module with the task ``charge``, and let a pump run jobs of it."""
    monkeypatch.syspath_prepend(tmp_path)
    module = f"billing_{new_id().hex}"

    def run(code, *, jobs=1, stop=PumpStopConditions(when_idle=True), **fields):  # noqa: B008
        (tmp_path / f"{module}.py").write_text(HEAD + textwrap.dedent(code), encoding="utf-8")
        job = {"wire_name": f"{module}.charge", "queue": "default", **fields}
        payload = '{"args": [], "kwargs": {}}'
        default_store().enqueue([NewJob(id=new_id(), payload=payload, **job) for _ in range(jobs)])
        with RunningNode(stop=stop) as running:
            running.join()
        return list(Job.objects.all())

    return run


@pytest.mark.parametrize("name", ["", '"billing.renamed", '])
@pytest.mark.parametrize("stop", [PumpStopConditions(once=True), PumpStopConditions(max_jobs=1)])
def test_job_is_marked_at_most_once_before_it_begins(run, stop, name):
    code = f"""
        @task(takes_context=True)
        @backwave.job_options({name}at_most_once=True)
        def charge(context):
            return [Job.objects.get().at_most_once, context.attempt]
    """
    assert run(code, stop=stop)[0].output == "[true,1]"


def test_retry_policy_and_timeout_hold(run):
    (job,) = run("""
        @task
        @backwave.job_options(timeout=0.5, retry=backwave.Retry(max_attempts=1))
        def charge():
            backwave.current().wait(20)
    """)
    assert (job.state, job.cause) == ("dead_lettered", "timed_out")
    assert "backwave.current().wait(20)" in Outcome.objects.get(kind="timed_out").traceback


def test_limit_holds(run):
    code = """
        @task
        @backwave.job_options(limit=backwave.Limit("gateway", 1))
        def charge():
            time.sleep(0.05)
            return Lease.objects.count()
    """
    assert [job.output for job in run(code, jobs=4, limit_key="gateway")] == ["1"] * 4


def test_async_task_runs_on_the_shared_event_loop(run):
    (job,) = run("""
        @task
        async def charge():
            return threading.current_thread().name
    """)
    assert job.output == '"backwave-loop-1"'


def test_task_without_options_runs_under_its_first_claim(run):
    run("@task\ndef charge(): ...")
    assert [outcome.kind for outcome in Outcome.objects.all()] == ["succeeded"]
