"""Each exit code that a command documents. Those of ``runpumps`` need real processes."""

import signal
from io import StringIO

import pytest
from django.core.management import CommandError, call_command

import backwave_django as backwave
from backwave_django.core import bounds
from backwave_django.jobs.schedules import schedules
from tests.management.test_long_work import Terminal
from tests.support.checks import ERROR_IDS
from tests.support.factories import JobFactory, LeaseFactory

pytestmark = pytest.mark.django_db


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
    path.write_text(path.read_text().replace("exit_codes.noop", "exit_codes.removed"))
    return ["--file", str(path)]


def unsynced_schedule(request):
    own, monkeypatch = type(schedules)(), request.getfixturevalue("monkeypatch")
    for module in ("jobs.schedules", "store.declared_schedules"):
        monkeypatch.setattr(f"backwave_django.{module}.schedules", own)
    backwave.add_schedule("nightly", "0 3 * * *", job=noop)
    return ["--check"]


#: For each command and exit code, a function that sets up its cause and returns the arguments.
PROVOCATIONS = {
    ("backwave_cancel", 1): succeeded_job,
    ("backwave_delete", 1): running_job,
    ("backwave_doctor", 0): nothing,
    ("backwave_doctor", 1): unserved_job,
    ("backwave_manifest", 1): outdated_manifest,
    ("backwave_preflight", 1): unknown_job,
    ("backwave_requeue", 1): succeeded_job,
    ("backwave_rerun", 1): running_job,
    ("backwave_status", 0): nothing,
    ("backwave_status", 2): unserved_job,
    ("backwave_sync_schedules", 1): unsynced_schedule,
}
#: What the output says, so that another error with the same code does not pass for this one.
REASONS = {
    ("backwave_cancel", 1): "not changed",
    ("backwave_delete", 1): "not changed",
    ("backwave_doctor", 1): "no pump serves it",
    ("backwave_manifest", 1): "--accept",
    ("backwave_preflight", 1): "exit_codes.unknown",
    ("backwave_requeue", 1): "not changed",
    ("backwave_rerun", 1): "not changed",
    ("backwave_status", 2): "no pump serves it",
    ("backwave_sync_schedules", 1): "schedules match the code",
}


def run(*arguments, stderr=None):
    """Return a command's exit code and output."""
    output, code = StringIO(), 0
    try:
        call_command(*arguments, stdout=output, stderr=stderr or output)
    except SystemExit as ended:
        code = ended.code
    except CommandError as error:
        code = error.returncode
        output.write(str(error))
    return code, output.getvalue()


@pytest.mark.filterwarnings("ignore:.*backwave_sync_schedules")
@pytest.mark.parametrize(("command", "expected"), PROVOCATIONS)
def test_exit_code(command, expected, request, settings):
    settings.SILENCED_SYSTEM_CHECKS = ERROR_IDS
    code, output = run(command, *PROVOCATIONS[command, expected](request))
    assert code == expected, output
    assert REASONS.get((command, expected), "") in output


@pytest.mark.parametrize(("number", "expected"), [(signal.SIGINT, 130), (signal.SIGTERM, 143)])
@pytest.mark.parametrize(
    ("command", "state"),
    [
        ("backwave_cancel", "scheduled"),
        ("backwave_delete", "expired"),
        ("backwave_requeue", "expired"),
    ],
)
def test_exit_code_after_a_signal(command, state, number, expected, monkeypatch):
    monkeypatch.setattr(bounds, "MAX_BATCH", 2)
    JobFactory.create_batch(5, state=state)
    confirmation = ["--number=5"] if command == "backwave_delete" else []
    assert run(command, "--state", state, *confirmation, stderr=Terminal(number))[0] == expected
