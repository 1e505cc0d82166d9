"""What a node does every second for the child processes in which its pumps run jobs.

It measures their memory for each pump's heartbeat, and lets idle ones exit. A pump's pool of
processes can keep one ready for the next job, which ends once the pump is stopping.
"""

from collections.abc import Iterable
from typing import Final

from backwave_django.pumps.own_process.client import OwnProcessRunner
from backwave_django.pumps.pump.pump import Pump

#: ``--drain`` gives up after this many failed tries to start a process. A job that gets no process
#: goes back to its queue, and is soon due again, so the pump might never be idle.
_MAX_FAILED_TRIES_OF_DRAIN: Final = 3


def tend_job_processes(runner: OwnProcessRunner, pumps: Iterable[Pump]) -> None:
    """Update each pump and its pool from the other's state, and let spare processes exit."""
    for pump in pumps:
        processes = runner.by_pump[pump.name]
        pump.health_tracker.largest_job_process_bytes = processes.measure_largest_process()
        if pump.health_tracker.draining or pump.health_tracker.over:
            processes.pool.stop_keeping_a_process()
        _end_drain_if_no_process_starts(pump, failed_tries=processes.pool.failed_tries)
    runner.tend_pools()


def _end_drain_if_no_process_starts(pump: Pump, *, failed_tries: int) -> None:
    is_hopeless = failed_tries >= _MAX_FAILED_TRIES_OF_DRAIN
    if is_hopeless and pump.config.stop.when_idle and pump.config.uses_processes:
        pump.finish(when_idle=False)
