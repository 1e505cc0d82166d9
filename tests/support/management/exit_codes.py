"""What provokes each documented exit code."""

from io import StringIO

from django.core.management import call_command

import backwave_django as backwave
from tests.support.factories import JobFactory, LeaseFactory


@backwave.job("exit_codes.noop")
def noop() -> None: ...
def nothing(_request):
    return []


def unserved_job(_request):
    noop.enqueue()
    return []


def unknown_job(_request):
    JobFactory.create(wire_name="exit_codes.unknown")
    return []


def succeeded_job(_request):
    return [str(JobFactory.create(state="succeeded").pk)]


def running_job(_request):
    return [str(LeaseFactory.create().job_id)]


def outdated_manifest(request):
    path = request.getfixturevalue("tmp_path") / "manifest.json"
    call_command("backwave_manifest", file=str(path), stdout=StringIO())
    path.write_text(
        path.read_text(encoding="utf-8").replace("exit_codes.noop", "exit_codes.removed"),
        encoding="utf-8",
    )
    return ["--file", str(path)]


#: For each command and exit code, a function that sets up its cause and returns the arguments.
PROVOCATIONS = {
    ("backwave_cancel", 1): succeeded_job,
    ("backwave_correct", 1): lambda request: [*running_job(request), "--args", '{"id": 1}'],
    ("backwave_delete", 1): running_job,
    ("backwave_dismiss", 1): running_job,
    ("backwave_doctor", 0): nothing,
    ("backwave_doctor", 1): unserved_job,
    ("backwave_manifest", 1): outdated_manifest,
    ("backwave_preflight", 1): unknown_job,
    ("backwave_requeue", 1): succeeded_job,
    ("backwave_rerun", 1): running_job,
    ("backwave_run_now", 1): running_job,
    ("backwave_status", 0): nothing,
    ("backwave_status", 2): unserved_job,
}
