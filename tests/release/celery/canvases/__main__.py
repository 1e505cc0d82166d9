"""Counts the right and wrong canvases of each side, and fails if this code has made one worse."""

import argparse
import sys
import tempfile
from collections import Counter
from pathlib import Path

from tests.release.celery.canvases.comparison import find_regressions, judge_stage, observe


def main() -> int:
    parser = argparse.ArgumentParser(
        prog="python -m tests.release.celery.canvases", description=__doc__
    )
    parser.add_argument("--first", type=int, default=0, help="the first seed")
    parser.add_argument("--count", type=int, default=300, help="how many canvases to run")
    parser.add_argument(
        "--keep", type=Path, help="a directory that keeps the other sides' results for the next run"
    )
    options = parser.parse_args()
    seeds = range(options.first, options.first + options.count)
    with tempfile.TemporaryDirectory() as temporary:
        directory = (options.keep or Path(temporary)).resolve()
        sides = {side: observe(side, seeds, directory) for side in ("redis", "previous", "this")}
    counts, regressions = [], []
    for side, stages in sides.items():
        for stage, observations in stages.items():
            verdicts = Counter(judge_stage(stage, observations).values())
            counts.append(f"{side}, {stage}: {dict(sorted(verdicts.items()))}")
            found = find_regressions(stage, observations, sides["this"][stage])
            regressions += [f"worse than {side}, {stage}: {text}" for text in found]
    print(*counts, *regressions, f"regressions: {len(regressions)}", sep="\n")  # noqa: T201
    return 1 if regressions else 0


if __name__ == "__main__":
    sys.exit(main())
