"""Fills the jobs table quickly, by copying a row in SQL. This works with earlier releases too."""

from typing import Final

from django.db import connection

from backwave_django.models import Job
from testproject.bench.workloads import Bench
from testproject.devmysql import LONG_RECURSION

_ID: Final = {
    "postgresql": "gen_random_uuid()",
    "sqlite": "lower(hex(randomblob(16)))",
    # In the order of time, as real ones are, because the table is kept in the order of its IDs.
    "mysql": "CONCAT(LEFT(REPLACE(t.id, '-', ''), 20), LPAD(LOWER(HEX(g)), 12, '0'))",
}
_RECURSIVE: Final = (
    "(WITH RECURSIVE s(g) AS (SELECT 0 UNION ALL SELECT g + 1 FROM s WHERE g + 1 < %s)"
    " SELECT g FROM s) AS s"
)
_NUMBERS: Final = {
    "postgresql": "generate_series(0, %s - 1) AS s(g)",
    "sqlite": _RECURSIVE,
    "mysql": _RECURSIVE,
}


def insert_copies(bench: Bench, rows: int, **values: str) -> None:
    """Insert ``rows`` copies of a job of the benchmark, with some columns computed anew."""
    bench.contestant.enqueue("noop", 0)
    template = Job.objects.order_by("-id").values_list("pk", flat=True)[0]
    values = {"id": _ID[connection.vendor], **values}
    names = [str(field.column) for field in Job._meta.concrete_fields]
    quote = connection.ops.quote_name
    chosen = ", ".join(values.get(name, f"t.{quote(name)}") for name in names)
    listed = ", ".join(map(quote, names))
    written = template if connection.vendor == "postgresql" else template.hex
    with connection.cursor() as cursor:
        if connection.vendor == "mysql":
            cursor.execute(LONG_RECURSION)
        cursor.execute(
            f"INSERT INTO backwave_job ({listed}) SELECT {chosen}"
            f" FROM backwave_job t, {_NUMBERS[connection.vendor]} WHERE t.id = %s",
            [rows, written],
        )
