"""Long measurements for people to read: ``python -m tests.release.processes.faults``.

``soak --minutes N`` runs pumps under load while others start, stop and are killed, and reports what
grows or gets lost. With ``--pool-type processes``, it also kills the processes of a pool.

``mixed`` measures what a long job costs the short ones beside it. ``hints`` measures what
wake-up hints cost an enqueue. ``failing``, ``flood`` and ``large`` measure the cost of failures, of
forged notifications and of large tables. ``deploy`` measures how soon a job resumes after its
worker was killed during the shutdown.

Each takes ``--database postgresql|sqlite``, and ``deploy`` also ``mariadb|mysql``.
"""

import argparse
import sys
from collections.abc import Sequence

from tests.release.processes.faults.measurements.environment import private_django_database


def main(arguments: Sequence[str]) -> int:
    """Run one command; return its exit code."""
    parser = argparse.ArgumentParser(
        prog="python -m tests.release.processes.faults", description=__doc__
    )
    parser.add_argument(
        "command", choices=["soak", "mixed", "failing", "flood", "hints", "large", "deploy"]
    )
    parser.add_argument("--minutes", type=float, default=10.0)
    parser.add_argument(
        "--database", choices=["postgresql", "mariadb", "mysql", "sqlite"], default="postgresql"
    )
    parser.add_argument("--pgbouncer", action="store_true", help="for deploy")
    parser.add_argument(
        "--pool-type", choices=["threads", "processes"], default="threads", help="for soak"
    )
    options = parser.parse_args(arguments)
    with private_django_database(
        options.database, settings={"track_commit_timestamp": "on"}
    ) as directory:
        # Only now: they import models, and Django was just set up.
        from tests.release.processes.faults.measurements import (  # noqa: PLC0415
            benchmarks,
            deploys,
            large,
            soak,
        )

        return {
            "soak": lambda: soak.run(
                directory, seconds=options.minutes * 60, pool_type=options.pool_type
            ),
            "mixed": lambda: benchmarks.measure_mixed_durations(directory),
            "failing": lambda: benchmarks.measure_failure_cost(directory),
            "flood": lambda: benchmarks.measure_notification_flood(directory),
            "hints": benchmarks.measure_hint_cost,
            "large": lambda: large.run(directory),
            "deploy": lambda: deploys.run(directory, behind_pooler=options.pgbouncer),
        }[options.command]()


if __name__ == "__main__":
    sys.exit(main(sys.argv[1:]))
