"""The run: one producer keeps a pump busy, and a snapshot stays open for part of the time."""

import json
import os
import sys
import time
from dataclasses import dataclass, field
from pathlib import Path
from typing import IO, Any, Final

from testproject.bench.endurance.samples import (
    Costs,
    Sample,
    costs_between,
    take_sample,
)
from testproject.bench.endurance.summary import format_sizes, summarize
from testproject.bench.ours import mix
from testproject.bench.transactions import open_snapshot
from testproject.bench.workers import Workers, wait_until
from testproject.bench.workloads import Bench

#: The periods are for a run of this many jobs, and shrink in proportion for a smaller one.
FULL_SIZE: Final = 5_000_000
RETENTION_SECONDS, SNAPSHOT_SECONDS, RECOVERY_SECONDS = 180, 600, 300
#: The snapshot begins after this part of the jobs, which puts it roughly in the middle.
_SNAPSHOT_BEGINS: Final = 0.4
#: The producer stays this far ahead of the pump. Up to a third of these jobs are not due yet.
_UNFINISHED_JOBS: Final = 8_000
_SAMPLE_SECONDS: Final = 5


def endurance(bench: Bench) -> dict[str, Any]:
    """Run at least ``bench.jobs`` jobs, draw the chart, and return the summary."""
    from testproject.bench.endurance.chart import draw_chart

    scale = min(bench.jobs / FULL_SIZE, 1)
    snapshot_seconds = float(os.environ.get("BENCH_SNAPSHOT_SECONDS", SNAPSHOT_SECONDS * scale))
    os.environ["BENCH_RETENTION"] = str(round(RETENTION_SECONDS * scale))
    os.environ["BACKWAVE_LOG"] = "ERROR"  # Each retry would log a traceback.
    chart = Path(os.environ.get("BENCH_CHART", "build/endurance.svg"))
    chart.parent.mkdir(parents=True, exist_ok=True)
    bench.contestant.clear()
    bench.ledger.clear()
    with bench.workers(bench.processes) as workers, chart.with_suffix(".jsonl").open("w") as file:
        run = _Run(bench, workers, file)
        run.work_until(jobs_done=bench.jobs * _SNAPSHOT_BEGINS)
        with open_snapshot():
            run.work_until(seconds=snapshot_seconds, has_snapshot=True)
        run.work_until(jobs_done=bench.jobs, seconds=2 * RECOVERY_SECONDS * scale)
        wait_until(bench.drained(run.enqueued), seconds=bench.seconds, what="last end", every=1)
    draw_chart(run.samples, chart)
    sys.stderr.write(f"\n{format_sizes(run.samples)}\nThe chart is in {chart}.\n")
    summary = summarize(run.samples, recovery_seconds=RECOVERY_SECONDS * scale)
    ran_once = bench.ledger.has_each_run_once(run.enqueued)
    return {"jobs": run.enqueued, **summary, "ran_once": ran_once}


@dataclass
class _Run:
    bench: Bench
    workers: Workers
    file: IO[str]
    enqueued: int = 0
    samples: list[Sample] = field(default_factory=list)
    began_at: float = field(default_factory=time.monotonic)

    @property
    def elapsed(self) -> float:
        return time.monotonic() - self.began_at

    @property
    def jobs_done(self) -> int:
        return self.bench.ledger.count() // 2

    def work_until(
        self, *, jobs_done: float = 0, seconds: float = 0, has_snapshot: bool = False
    ) -> None:
        """Enqueue and sample until ``jobs_done`` have ended in all, and ``seconds`` have passed."""
        ends_at = self.elapsed + seconds
        while self.jobs_done < jobs_done or self.elapsed < ends_at:
            if self.elapsed >= len(self.samples) * _SAMPLE_SECONDS:
                self._sample(has_snapshot=has_snapshot)
            if self.enqueued - self.jobs_done < _UNFINISHED_JOBS:
                mix.enqueue_batch(self.enqueued)
                self.enqueued += mix.BATCH
            else:
                time.sleep(0.05)

    def _sample(self, *, has_snapshot: bool) -> None:
        self.workers.check()
        sample = take_sample(
            self.workers, at=self.elapsed, jobs=self.jobs_done, has_snapshot=has_snapshot
        )
        self.samples.append(sample)
        print(json.dumps(sample._asdict()), file=self.file, flush=True)
        if len(self.samples) > 1:
            self._show_progress(costs_between(*self.samples[-2:]), sample)

    def _show_progress(self, costs: Costs, sample: Sample) -> None:
        line = (
            f"{sample.jobs / self.bench.jobs:4.0%} {sample.at / 60:5.1f} min"
            f" {costs.jobs_per_second:6,.0f} jobs/s {costs.buffers:5.0f} buffers"
            f" {costs.cpu_ms:5.2f} ms CPU {sum(sample.sizes_mib.values()):6,.0f} MiB"
            f" {'snapshot' if sample.has_snapshot else '':8}"
        )
        sys.stderr.write(f"\r{line}" if sys.stderr.isatty() else f"{line}\n")
        sys.stderr.flush()
