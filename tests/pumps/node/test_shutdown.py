"""Which signals count as a second request to stop."""

import signal

import pytest

from backwave_django.pumps.clock import SystemClock
from backwave_django.pumps.node.shutdown import StopSignals


@pytest.mark.parametrize(("seconds_later", "repeats"), [(0.2, []), (1.5, [signal.SIGINT])])
def test_sigint_that_a_launcher_passes_on_is_the_same_request(monkeypatch, seconds_later, repeats):
    first: list[int] = []
    later: list[int] = []
    with StopSignals(on_first=first.append, on_repeat=later.append):
        for now in (0, seconds_later):
            monkeypatch.setattr(SystemClock, "monotonic", lambda _clock, now=now: now)
            signal.raise_signal(signal.SIGINT)
    assert (first, later) == ([signal.SIGINT], repeats)
