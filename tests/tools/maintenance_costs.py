"""Print what maintenance reads on large tables, in buffers on PostgreSQL and in rows on MySQL.

The tables are on a private server.
"""

import argparse
import os
import sys
from collections.abc import Sequence

import django
from django.core.management import call_command
from django.core.management.color import no_style
from django.db import connection

from tests.release.processes.faults.measurements.environment import print_line
from tests.support.databases import database_server

WORKFLOW_SIZE = 5_000


def main(arguments: Sequence[str]) -> None:
    """Measure each size with each kind of statistics, and print the costs side by side."""
    parser = argparse.ArgumentParser(
        prog="python -m tests.tools.maintenance_costs", description=__doc__
    )
    parser.add_argument(
        "--database", choices=["postgresql", "mariadb", "mysql"], default="postgresql"
    )
    parser.add_argument("--jobs", type=int, nargs="+", default=[100_000, 1_000_000])
    parser.add_argument(
        "--statistics", nargs="+", help="only these of maintenance_costs.STATISTICS"
    )
    options = parser.parse_args(arguments)
    os.environ.pop("DATABASE_URL", None)  # This empties the tables, so never use a given server.
    with database_server(options.database) as server:
        os.environ.update(DATABASE_URL=server.url, DJANGO_SETTINGS_MODULE="testproject.settings")
        django.setup()
        call_command("migrate", verbosity=0)
        from tests.support.store.maintenance_costs import STATISTICS  # noqa: PLC0415 - it imports models

        if unknown := set(options.statistics or ()) - set(STATISTICS):
            parser.error(f"--statistics has {sorted(unknown)}, but must be among {STATISTICS}")
        for statistics in options.statistics or STATISTICS:
            _print_costs_by_size(options.jobs, statistics=statistics)


def _print_costs_by_size(sizes: Sequence[int], *, statistics: str) -> None:
    # These modules import models, so Django must be set up first.
    from tests.support.store import maintenance_costs, production  # noqa: PLC0415

    results = []
    for size in sizes:
        connection.ops.execute_sql_flush(
            connection.ops.sql_flush(no_style(), production.TABLES, reset_sequences=True)
        )
        for table in production.TABLES if connection.vendor == "mysql" else ():
            production.sql(f"ALTER TABLE {table} STATS_AUTO_RECALC = 0")
        results.append(
            maintenance_costs.measure(size, statistics=statistics, workflow_size=WORKFLOW_SIZE)
        )
    print_line(f"\n{f'Statistics: {statistics}':56}" + "".join(f"{size:12,}" for size in sizes))
    for step in results[0]:
        costs = [result[step] for result in results]
        print_line(f"{step:56}" + "".join(f"{cost.per_unit:12,.1f}" for cost in costs))
        for name in dict.fromkeys(name for cost in costs for name in cost.reads):
            shares = (cost.reads[name] / cost.units for cost in costs)
            print_line(f"    {name:52}" + "".join(f"{share:12,.1f}" for share in shares))


if __name__ == "__main__":
    main(sys.argv[1:])
