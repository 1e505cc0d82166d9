"""The jobs of an order: one for each guarantee that a cluster could break."""

import threading

from django.contrib.auth.models import Group

import backwave_django as backwave
from tests.release.processes.app import ledger


@backwave.job("cluster.charge", at_most_once=True)
def charge(ctx: backwave.JobContext = backwave.context()) -> None:
    ledger.write(ctx, "charged")


@backwave.job("cluster.book", atomic=True)
def book(order: int, ctx: backwave.JobContext = backwave.context()) -> None:
    Group.objects.create(name=f"booking {order} {ctx.lease_token}")


@backwave.job("cluster.ship", limit=backwave.Limit("dock", 1))
def ship(ctx: backwave.JobContext = backwave.context()) -> None:
    ledger.write(ctx, "entered")
    threading.Event().wait(0.01)
    ledger.write(ctx, "left")
