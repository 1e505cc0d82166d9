"""Nautobot: jobs with their logs, limits and schedules, the worker page, and Git repositories."""

# ruff: noqa: PLC0415 - Only the environment of the application has its modules.

import subprocess
from contextlib import ExitStack
from pathlib import Path

from tests.system.applications.scripting import (
    IS_PREFORK,
    print_step,
    run_command_in_background,
    run_system_check,
    until,
)

PACKAGE = "nautobot==3.3.0"
MANAGE = "nautobot.core.cli"
ENVIRON = {
    "NAUTOBOT_CONFIG": "{home}/moved.py",
    "NAUTOBOT_ROOT": "{home}",
    "NAUTOBOT_DB_USER": "postgres",
    "NAUTOBOT_DB_HOST": "127.0.0.1",
    "NAUTOBOT_DB_PORT": "{postgres}",
    "NAUTOBOT_CACHES_LOCATION": "{redis}",
    "TMPDIR": "{home}",
}
SETTINGS = """
from nautobot.core.settings import *

SECRET_KEY = "for a test " * 5
ALLOWED_HOSTS = ["*"]
CACHES["default"]["LOCATION"] = os.environ["NAUTOBOT_CACHES_LOCATION"]
INSTALLATION_METRICS_ENABLED = False
RELEASE_CHECK_URL = ""
CELERY_WORKER_CONCURRENCY = 2
# The guide
CELERY_RESULT_BACKEND = "nautobot.core.celery.backends.NautobotDatabaseBackend"  # its own
"""
JOBS = """
import time
from nautobot.apps.jobs import Job, register_jobs

class Greet(Job):
    class Meta:
        has_sensitive_variables = False

    def run(self):
        self.logger.success("logged")
        print("printed")
        return "%s"

class Fail(Job):
    def run(self):
        raise ValueError("no such rack")

class Dawdle(Job):
    class Meta:
        soft_time_limit = 2

    def run(self):
        time.sleep(500)

class Wait(Job):
    def run(self):
        self.logger.info("waiting")
        time.sleep(250)

register_jobs(Greet, Fail, Dawdle, Wait)
"""


def enable_job(name, module="local"):
    from nautobot.extras.models import Job

    Job.objects.filter(module_name=module).update(enabled=True)
    return Job.objects.get(module_name=module, job_class_name=name)


def enqueue_job(user, name, module="local"):
    from nautobot.extras.models import JobResult

    return JobResult.enqueue_job(enable_job(name, module), user, job_kwargs={})


def wait_for_end(result):
    def has_ended():
        result.refresh_from_db()
        return result.status in {"SUCCESS", "FAILURE", "REVOKED"}

    until(has_ended, what=f"the end of {result.name}")
    return result


def read_log_messages(result):
    return set(result.job_log_entries.values_list("message", flat=True))


def run_jobs(user):
    greeting, failure, late = [enqueue_job(user, name) for name in ("Greet", "Fail", "Dawdle")]
    assert (wait_for_end(greeting).status, greeting.result) == ("SUCCESS", "hello"), (
        greeting.traceback
    )
    expected = {"logged", "printed"} if IS_PREFORK else {"logged"}  # Only prefork redirects stdout.
    assert expected <= read_log_messages(greeting), read_log_messages(greeting)
    print_step(
        f"a job returns its result, and its log has what it has {' and '.join(sorted(expected))}"
    )
    assert (wait_for_end(failure).status, failure.result["exc_type"]) == ("FAILURE", "ValueError")
    assert wait_for_end(late).result["exc_type"] == "SoftTimeLimitExceeded", late.result
    print_step("a failure and a soft limit are shown")


def watch_and_cancel(user):
    from django.test import Client
    from nautobot.extras.jobs_cancel import CeleryStrategy

    result, browser = enqueue_job(user, "Wait"), Client()
    until(lambda: "waiting" in read_log_messages(result), what="the start of Wait")
    browser.force_login(user)
    page = browser.get("/worker-status/")
    assert page.status_code == 200
    assert "celery@" in page.text
    assert str(result.pk) in page.text
    print_step("the worker page shows the worker and its running job")
    assert CeleryStrategy().cancel(result, user)["canceled"]
    assert (wait_for_end(result).status, result.cancel_type) == ("REVOKED", "terminated"), (
        read_log_messages(result)
    )
    print_step("a running job is terminated")


def run_scheduled_job(user):
    from nautobot.extras.models import JobResult, ScheduledJob

    entry = ScheduledJob.create_schedule(
        enable_job("Greet"),
        user,
        "each minute",
        interval="custom",
        crontab="* * * * *",
        job_kwargs={},
    )
    result = until(JobResult.objects.filter(scheduled_job=entry).first, what="a scheduled run")
    assert (wait_for_end(result).status, result.user) == ("SUCCESS", user), result.traceback
    print_step("a scheduled job runs as its user")


def sync_git(user):
    from nautobot.extras.datasources.git import enqueue_pull_git_repository_and_refresh_data
    from nautobot.extras.models import GitRepository

    origin = Path("origin").resolve()
    origin.mkdir()
    (origin / "__init__.py").touch()
    git = ["git", "-C", origin, "-c", "user.name=Ada", "-c", "user.email=ada@example.com"]
    subprocess.run([*git, "init", "-q", "-b", "main"], check=True)
    repository = GitRepository.objects.create(
        name="Shared", slug="shared", remote_url=origin.as_uri(), provided_contents=["extras.job"]
    )
    for version in ("first", "second"):
        (origin / "jobs.py").write_text(JOBS % version)
        subprocess.run([*git, "add", "."], check=True)
        subprocess.run([*git, "commit", "-q", "-m", version], check=True)
        synced = wait_for_end(enqueue_pull_git_repository_and_refresh_data(repository, user))
        assert synced.status == "SUCCESS", synced.traceback
        assert wait_for_end(enqueue_job(user, "Greet", "shared.jobs")).result == version
    print_step("a Git repository is synchronized twice, and its job runs in each version")


def main():
    Path("jobs").mkdir(exist_ok=True)
    Path("jobs/local.py").write_text(JOBS % "hello")
    import nautobot

    nautobot.setup()
    from django.apps import apps
    from nautobot.extras.signals import refresh_job_models
    from nautobot.users.models import User

    refresh_job_models(None, apps=apps)
    user = User.objects.create_superuser("ada")
    with ExitStack() as stack:
        log = stack.enter_context(run_command_in_background(MANAGE, "runpumps"))
        stack.enter_context(run_command_in_background(MANAGE, "celery", "beat"))
        names, text = run_system_check(MANAGE)
        # Without prefork, it also names the short shutdown and the prints that are not logged.
        assert names == {"W041", "I040", *(() if IS_PREFORK else ("I041", "I042"))}, text
        print_step("check names events, the boot step LivenessProbe, and that celery beat stays")
        for step in (run_jobs, sync_git, run_scheduled_job, watch_and_cancel):
            step(user)
    # A receiver of worker_ready reads the broker's lists to restore revocations. Ours are stored.
    assert "this code needs Redis itself" in log.read_text()
    assert "remote control command failed" not in log.read_text()


if __name__ == "__main__":
    main()
