"""The jobs of the tests of gathers and joins.

Workers import this module only with ``FIELD_PARTS``, because on SQLite a process that knows an
atomic job must run alone.
"""

import backwave_django as backwave


@backwave.job("field.plain_part")
def plain_part() -> None:
    """Do nothing, so that the pump settles the children."""


@backwave.job("field.atomic_part", atomic=True)
def atomic_part() -> None:
    """Do nothing, and settle the children in the job's transaction."""


@backwave.job("field.isolated_part", atomic=True, own_process=True)
def isolated_part() -> None:
    """Do nothing, and settle the children in a process that has no pump."""


@backwave.job("field.gather_parts")
def gather_parts(*, atomic: bool, ctx: backwave.JobContext = backwave.context()) -> None:
    """Gather ten parts, which tend to end while this job is still suspending."""
    ctx.gather("parts", [(atomic_part if atomic else plain_part).s() for _ in range(10)])
