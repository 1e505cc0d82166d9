"""A process runner with the settings and jobs of the fault tests."""

import json
from collections.abc import Mapping
from pathlib import Path
from typing import Any

import psutil  # type: ignore[import-untyped]  # it ships no types

from backwave_django.models import Pump
from tests.release.processes.processes import Process, ProcessRunner
from tests.support.waiting import until

#: Short enough to wait for, and long enough for a busy machine.
QUICK_TIMINGS = {
    "LEASE_DURATION": 3,
    "HEARTBEAT_INTERVAL": 0.6,
    "MAINTENANCE_INTERVAL": 0.5,
    "POLL_INTERVAL": 0.2,
}


class FaultRunner(ProcessRunner):
    """Starts and stops the pump processes of one fault test."""

    def start_pump(
        self,
        *options: str,
        database: Mapping[str, Any] | None = None,
        top: Mapping[str, Any] | None = None,
        environ: Mapping[str, str] | None = None,
        prefix: tuple[str, ...] = (),
        **settings: Any,
    ) -> Process:
        """Start ``runpumps`` with short timings, unless ``settings`` overrides them.

        ``database`` has settings of the database, and ``top`` has top-level settings of
        ``BACKWAVE``.
        """
        extra = {
            "GROUND_DATABASE": json.dumps(database or {}),
            "FIELD_BACKWAVE": json.dumps(top or {}),
            **(environ or {}),
        }
        return self.runpumps(
            *options, environ=extra, prefix=prefix, **{**QUICK_TIMINGS, **settings}
        )

    def start_pump_and_wait(self, *options: str, pumps: int = 1, **extra: Any) -> Process:
        """Start ``runpumps`` and wait until its pumps are registered."""
        before = set(Pump.objects.values_list("id", flat=True))
        process = self.start_pump(*options, **extra)
        until(
            lambda: (
                Pump.objects.exclude(id__in=before).count() >= pumps or self._has_ended(process)
            ),
            what="the pumps are registered",
        )
        assert not self._has_ended(process), process.log
        return process

    @property
    def environ(self) -> Mapping[str, str]:
        """The environment that every process of this runner gets."""
        return self._environ

    def running_processes(self) -> list[Process]:
        """The processes that have not ended."""
        return [process for process in self._processes if not self._has_ended(process)]

    def stop(self, *processes: Process) -> list[int]:
        """Tell processes to drain; return their exit codes."""
        for process in processes:
            process.terminate()
        return [process.wait() for process in processes]

    @staticmethod
    def _has_ended(process: Process) -> bool:
        try:
            return bool(psutil.Process(process.pid).status() == psutil.STATUS_ZOMBIE)
        except psutil.NoSuchProcess:
            return True


def cpu_seconds(process: Process) -> float:
    """Return the CPU time that a process has used so far."""
    times = psutil.Process(process.pid).cpu_times()
    return float(times.user + times.system)


def count_lines(path: Path) -> int:
    """How many lines a log has."""
    return len(path.read_text().splitlines())
