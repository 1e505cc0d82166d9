"""The room under one key. The conformance tests show reservations at work."""

from datetime import timedelta

from backwave_django.core.limits.keys import Cap
from backwave_django.core.limits.rates import Rate
from backwave_django.core.limits.reservations import Room
from tests.support.builders import T0


def test_room_opens_later_for_the_tokens_that_this_claim_has_taken():
    room = Room(Cap(rate=Rate.parse("2/day")))
    assert room.opens_at(now=T0) == T0
    room.taken = 2
    assert room.opens_at(now=T0) == T0 + timedelta(hours=12)
