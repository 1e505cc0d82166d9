"""What the applications' scripts share. It runs in their environments, in their own folder."""

import mailbox
import os
import re
import signal
import subprocess
import sys
from contextlib import contextmanager, suppress
from functools import partial
from pathlib import Path

from tests.support import waiting

until = partial(waiting.until, seconds=240)


def print_step(text):
    print(f"  {text}", flush=True)  # noqa: T201 - the command's output


def run_system_check():
    """Run ``check``, and return the IDs of our messages and the whole text."""
    process = subprocess.run(
        [sys.executable, "-m", "django", "check"], capture_output=True, text=True, check=False
    )
    text = process.stdout + process.stderr
    assert process.returncode == 0, text
    return set(re.findall(r"\(backwave\.(\w+)\)", text)), text


@contextmanager
def run_command_in_background(*arguments):
    """Run a command with its output in a file, and expect that SIGTERM ends it well."""
    log = Path(f"{arguments[0]}.log")
    with log.open("w") as output:
        command = [sys.executable, "-m", "django", *arguments]
        process = subprocess.Popen(command, stdout=output, stderr=output, start_new_session=True)
    try:
        yield log
        process.terminate()
        assert process.wait(120) == 0
    except BaseException:
        print_step(f"the end of {log}:\n{log.read_text()[-5000:]}")
        raise
    finally:
        with suppress(ProcessLookupError):
            os.killpg(process.pid, signal.SIGKILL)


def read_received_mails():
    """Return the recipient and subject of each mail in the sink."""
    return sorted((message["To"], message["Subject"]) for message in mailbox.Maildir("mails"))
