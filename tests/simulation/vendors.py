"""Plans in which jobs share a vendor's strict rate, and some of them call ``ctx.throttle``."""

from copy import replace
from random import Random  # noqa: TID251 - seeded by the caller

from tests.simulation.cluster.throttling import THROTTLING_TYPE, VENDOR
from tests.simulation.plans import JobPlan, Plan

FIRST_BATCH = 500


def with_vendor(rng: Random, plan: Plan) -> Plan:
    """Return the plan with a vendor's limit, and jobs under it."""
    jobs = [
        JobPlan(
            at=round(rng.uniform(0, plan.ends / 4), 3),
            batch=FIRST_BATCH + number,
            wire_name=rng.choice((THROTTLING_TYPE, THROTTLING_TYPE, "once")),
            limit_key=VENDOR,
            bodies=[("return", rng.uniform(0.1, 6), True)],
        )
        for number in range(rng.randint(6, 14))
    ]
    return replace(
        plan,
        jobs=[*plan.jobs, *jobs],
        vendor_rate=rng.choice(("1/second", "3/second", "2/3 seconds")),
        vendor_margin=rng.choice((0.0, 0.25, 1.0)),
    )
