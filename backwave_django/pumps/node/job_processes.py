"""What a node does every second for the processes of its pumps' jobs."""

from collections.abc import Iterable
from typing import Final

from backwave_django.pumps.own_process.client import OwnProcessRunner
from backwave_django.pumps.pump.pump import Pump

#: Jobs that were put back soon become due again, so ``--drain`` might otherwise never end.
_MAX_FAILED_TRIES_OF_DRAIN: Final = 3


def tend_job_processes(runner: OwnProcessRunner, pumps: Iterable[Pump]) -> None:
    """Tell each pump and its pool what the other needs to know, and let spare processes exit."""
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
