"""``record`` writes the answers of Celery on a private Redis. ``check`` compares ours with them."""

import argparse
import sys
import tempfile
from contextlib import closing
from importlib.metadata import version
from pathlib import Path

from tests.release.celery.comparison import sides
from tests.release.celery.comparison.differences import find_unexplained_differences
from tests.release.message_brokers.brokers import Redis


def main() -> int:
    parser = argparse.ArgumentParser(
        prog="python -m tests.release.celery.comparison", description=__doc__
    )
    parser.add_argument("command", choices=["record", "check"])
    parser.add_argument("cases", nargs="*", default=["*"], help="what to check, as 'end:killed:*'")
    parser.add_argument(
        "--instrumented",
        action="store_true",
        help="with Sentry, OpenTelemetry and django-structlog",
    )
    options = parser.parse_args()
    mode = {"is_instrumented": options.instrumented}
    with tempfile.TemporaryDirectory() as directory:
        if options.command == "check":
            ours = sides.run_side("backwave://", Path(directory), options.cases, **mode)
            differences = find_unexplained_differences(sides.read_recorded_results(**mode), ours)
            print(  # noqa: T201
                *differences,
                f"{len(ours)} cases, {len(differences)} unexplained differences",
                sep="\n",
            )
            return 1 if differences else 0
        if not Redis.program:
            parser.error("record needs the program redis-server")
        with closing(Redis(Path(directory))) as redis:
            redis.start()
            sides.write_recorded_results(
                version("celery"), sides.run_side(redis.url, Path(directory), **mode), **mode
            )
    return 0


if __name__ == "__main__":
    sys.exit(main())
