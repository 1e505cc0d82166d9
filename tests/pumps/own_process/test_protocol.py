import socket
from datetime import timedelta
from typing import get_args
from uuid import UUID

import pytest
from django.utils.safestring import mark_safe

from backwave_django.core.driver import events as e
from backwave_django.core.lifecycle.outcomes import Failure, UnroutableReason
from backwave_django.core.limits.holds import HoldRequest
from backwave_django.pumps.own_process.protocol import Channel, decode_end_event, encode_end_event
from tests.support.factories import T0

pytestmark = pytest.mark.platform("posix")

VALUES = {
    "lease_id": UUID(int=7),
    "started_at": T0,
    "finished_at": T0,
    "output": "null",
    "failure": Failure("KeyError", "Zoë"),
    "reason": UnroutableReason.UNKNOWN_TYPE,
    "delay": timedelta(seconds=1.5),
    "holds": (HoldRequest("vendor", timedelta(days=400), is_outage=True),),
    "rekeying_took": timedelta(milliseconds=3),
}


class Duration(timedelta):
    """Like the durations of Pendulum and pandas."""


SUBCLASSES = VALUES | {
    "failure": Failure("KeyError", mark_safe("Zoë")),
    "delay": Duration(seconds=1.5),
    "holds": (HoldRequest(mark_safe("vendor"), Duration(days=400)),),
}


@pytest.mark.parametrize("kind", get_args(e.AttemptEnded))
@pytest.mark.parametrize(
    ("values", "extra"), [(VALUES, {}), (VALUES, {"unknown": 1}), (SUBCLASSES, {})]
)
def test_each_end_of_an_attempt_reaches_the_pump(kind, values, extra):
    event = kind(**{name: values[name] for name in kind.__struct_fields__ if name in values})
    process, pump = socket.socketpair()
    with process, pump:
        Channel(process).send(event=encode_end_event(event) | extra)
        (message,) = Channel(pump).wait_for_messages()
    assert decode_end_event(message["event"]) == event


@pytest.mark.parametrize("fields", [{}, {"kind": "Ticked"}, {"kind": "AttemptLost", "lease_id": 7}])
def test_anything_else_is_no_end(fields):
    assert decode_end_event(fields) is None
