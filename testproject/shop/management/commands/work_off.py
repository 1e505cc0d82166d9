"""``work_off``: import orders beside a pump, wait until every job has ended, and sum up."""

import subprocess
from pathlib import Path
from time import perf_counter
from typing import Any

from django.conf import settings
from django.core.management import call_command
from django.core.management.base import BaseCommand, CommandError, CommandParser
from django.utils import timezone

from backwave_django.models import Job
from testproject.shop.children import ask_to_stop, interrupt_on_signals, start_command
from testproject.shop.tally import Tally, busy_rate, database_name, dead_letters, effects

LOOK_EVERY_SECONDS = 0.5
LINE_EVERY_SECONDS = 5.0
DRAIN_SECONDS = 45
LOG_LINES = 15


class Command(BaseCommand):
    """Start ``runpumps``, watch the jobs, stop it when there is nothing left to do."""

    help = "Import the orders, run pumps until every job has ended, and print a summary."

    def add_arguments(self, parser: CommandParser) -> None:
        """Which pumps, and for how long."""
        parser.add_argument(
            "--processes", type=int, default=1, metavar="N", help="pump processes (default: 1)"
        )
        parser.add_argument(
            "--orders", type=int, metavar="N", help="import the first N orders (default: all)"
        )
        parser.add_argument(
            "--within", type=float, default=600, metavar="SECONDS", help="give up after (600)"
        )

    def handle(self, *_args: Any, **options: Any) -> None:
        """Run, watch, stop, tell."""
        interrupt_on_signals()
        log = settings.VAR_DIR / "pumps.log"
        command = ["runpumps"]
        if options["processes"] > 1:
            command += ["--processes", str(options["processes"])]
        began = perf_counter()
        with log.open("wb") as output:
            pumps = start_command(*command, stdout=output, stderr=output)
            try:
                self._import(options["orders"], pumps, until=began + options["within"])
                imported_at = timezone.now()
                self._watch(pumps, began=began, within=options["within"])
            finally:
                seconds = perf_counter() - began
                code = _stop(pumps)
        left = self._tell(seconds=seconds, rate=busy_rate(since=imported_at), log=log)
        if code or left:
            last_lines = "\n".join(log.read_text(errors="replace").splitlines()[-LOG_LINES:])
            raise CommandError(
                f"{left:,} jobs are not in a terminal state; runpumps ended with exit code {code},"
                f" the last of its log is\n{last_lines}"
            )

    def _import(self, orders: int | None, pumps: subprocess.Popen[bytes], *, until: float) -> None:
        """Import one order and show its first finished job, then import the others."""
        if orders != 0 and not Job.objects.exists():
            call_command("import_orders", orders=1, stdout=self.stdout)
            finished = Job.objects.filter(state="succeeded")
            while not (job := finished.first()) and not _ends_within(pumps, 0.05):
                if perf_counter() > until:
                    break
            if job:
                self.stdout.write(f"The first job has succeeded: {job}")
                self.stdout.flush()
        call_command("import_orders", orders=orders, stdout=self.stdout)

    def _watch(self, pumps: subprocess.Popen[bytes], *, began: float, within: float) -> None:
        """Return when all jobs have ended, the pumps have, or the time is up."""
        printed_at = -LINE_EVERY_SECONDS
        live = self.stdout.isatty()
        while True:
            tally = Tally.take()
            elapsed = perf_counter() - began
            idle = tally.ended == tally.total
            if live or idle or elapsed - printed_at >= LINE_EVERY_SECONDS:
                printed_at = elapsed
                self._progress(tally, elapsed, live=live)
            if idle or elapsed > within or _ends_within(pumps, LOOK_EVERY_SECONDS):
                break
        if live:
            self.stdout.write("")

    def _progress(self, tally: Tally, elapsed: float, *, live: bool) -> None:
        line = (
            f"{tally.ended:,} of {tally.total:,} jobs have ended"
            f" after {elapsed:.0f} s, {tally.runs:,} attempts began"
        )
        if live:
            self.stdout.write(f"\r{line:<78}", ending="")
        else:
            self.stdout.write(line)
        self.stdout.flush()

    def _tell(self, *, seconds: float, rate: float | None, log: Path) -> int:
        """Print the summary; return how many jobs have not ended."""
        tally = Tally.take()
        self.stdout.write(f"\n{database_name()}")
        self.stdout.write(f"{tally.ended:,} jobs in {seconds:.1f} s; {tally.runs:,} attempts")
        if rate is not None:
            self.stdout.write(
                f"{rate:.0f} attempts a second, without the import and the last retries"
            )
        self.stdout.write("")
        for line in [*tally.table(), "", *effects(), f"log       {log}", *dead_letters()]:
            self.stdout.write(line)
        return tally.total - tally.ended


def _ends_within(process: subprocess.Popen[bytes], seconds: float) -> bool:
    try:
        process.wait(timeout=seconds)
    except subprocess.TimeoutExpired:
        return False
    return True


def _stop(pumps: subprocess.Popen[bytes]) -> int:
    """Let the pumps drain and return their exit code; kill them if they do not end."""
    if pumps.poll() is None and not ask_to_stop(pumps):
        return 0  # the exit code is that of the kill, and says nothing about the pumps
    if not _ends_within(pumps, DRAIN_SECONDS):
        pumps.kill()
    return pumps.wait()
