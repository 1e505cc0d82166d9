"""A job that notes that it has run."""

import backwave_django as backwave
from tests.support.pumps.shared_state import SEEN as RAN


@backwave.job("pump.note")
def note(value: object) -> object:
    RAN.append(value)
    return value
