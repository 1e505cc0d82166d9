"""Each exit code that a command documents. Those of ``runpumps`` need real processes."""

import signal
from io import StringIO

import pytest
from django.core.management import CommandError, call_command

from backwave_django.core import bounds
from tests.support.checks import ERROR_IDS
from tests.support.factories import JobFactory
from tests.support.management.exit_codes import (
    PROVOCATIONS,
)
from tests.support.management.terminal import Terminal

pytestmark = pytest.mark.django_db


#: What the output says, so that another error with the same code does not pass for this one.
REASONS = {
    ("backwave_cancel", 1): "not changed",
    ("backwave_delete", 1): "not changed",
    ("backwave_doctor", 1): "no pump serves it",
    ("backwave_manifest", 1): "--accept",
    ("backwave_preflight", 1): "exit_codes.unknown",
    ("backwave_requeue", 1): "not changed",
    ("backwave_rerun", 1): "not changed",
    ("backwave_run_now", 1): "not changed",
    ("backwave_status", 2): "no pump serves it",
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
