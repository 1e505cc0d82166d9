"""Waits for time to pass, and suspends a process without blocking the others."""

import signal

from django.contrib.auth.models import Group
from django.db import OperationalError, connection

from tests.release.processes.app.ledger import now
from tests.release.processes.processes import Process
from tests.support.waiting import until


def sleep_for(seconds: float) -> None:
    """Wait until this many seconds have passed."""
    began = now()
    until(lambda: now() - began >= seconds, seconds=seconds + 30)


def freeze(process: Process) -> None:
    """Stop a process, at a moment when it does not hold SQLite's only lock."""

    def try_to_stop() -> bool:
        process.signal(signal.SIGSTOP)
        if connection.vendor != "sqlite":
            return True
        try:
            with connection.cursor() as cursor:
                cursor.execute("PRAGMA busy_timeout = 200")
            Group.objects.filter(name="nobody").delete()
        except OperationalError:
            process.signal(signal.SIGCONT)
            return False
        finally:
            connection.close()
        return True

    until(try_to_stop, what="the process is stopped")


def thaw(process: Process) -> None:
    process.signal(signal.SIGCONT)
