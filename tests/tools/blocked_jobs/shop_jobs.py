"""The jobs of the pumps that are measured. The benchmark copies this file to ``shop/jobs.py``."""

import backwave_django as backwave

LIMITS = [
    backwave.Limit("customer:*", 2, by=lambda number: number),
    backwave.Limit("mail:*", 2, by=lambda number: number),
    backwave.Limit("daily:*", rate="1/day", by=lambda number: number, strict=False),
    backwave.Limit("quota", rate="1/day", strict=False),
    backwave.Limit("vendor", 1),
]


@backwave.job("declares", limit=LIMITS)
def declares(number):
    """Never runs. The other jobs are inserted with their keys."""


@backwave.job("blocked")
def blocked():
    pass


@backwave.job("other")
def other():
    pass
