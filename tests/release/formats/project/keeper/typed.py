"""A program written against 1.3: typed values, a superseded job, and a rerun from a step.

``begin`` and ``rerun`` leave work half done. ``check_results`` looks at it after an upgrade.
"""

from dataclasses import dataclass
from datetime import timedelta
from decimal import Decimal
from enum import Enum

import msgspec

import backwave_django as backwave
from keeper.jobs import IS_RECORDING

DAY = timedelta(days=1)


class Carrier(Enum):
    POST = "post"


class Address(msgspec.Struct):
    city: str


@dataclass
class Parcel:
    carrier: Carrier
    to: Address
    price: Decimal


PARCEL = Parcel(Carrier.POST, Address("Zürich"), Decimal("9.90"))


@backwave.job
def ship(parcel: Parcel):
    ctx = backwave.current()
    packed = ctx.remember("pack", lambda: parcel if IS_RECORDING else None)
    ctx.progress(data=packed)
    ctx.snooze("night", DAY)
    return [parcel, packed]


@backwave.job
def invoice():
    return [backwave.current().remember(step, lambda: IS_RECORDING) for step in ("bill", "render")]


def begin():
    latest = invoice.options(unique="latest", if_duplicate="supersede", delay=DAY)
    return {
        "shipping": ship.enqueue(PARCEL),
        "superseded": latest.enqueue(),
        "superseding": latest.enqueue(),
        "invoiced": invoice.enqueue(),
    }


def rerun(handles):
    answer = handles["invoiced"].rerun(from_step="render", actor="operator")
    return {"rerun": backwave.JobHandle(answer.rerun_as)}


def check_results(outputs):
    assert outputs["shipping"] == [PARCEL, PARCEL]
    assert (outputs["superseded"], outputs["superseding"]) == (None, [False, False])
    assert (outputs["invoiced"], outputs["rerun"]) == ([True, True], [True, False])
