import pytest

from backwave_django.pumps.pump.dispatcher import Dispatcher
from tests.support.pumps.shared_state import BEGUN, GO, SEEN


@pytest.fixture(autouse=True)
def _reset_shared_state():
    SEEN.clear()
    BEGUN.clear()
    GO.clear()
    yield
    GO.set()


@pytest.fixture
def _timeout_once_begun(monkeypatch):
    """Let a short timeout wait for ``BEGUN``, because a late worker would skip the job function."""
    check = Dispatcher.check_overdue_attempts

    def check_once_begun(dispatcher, lease_ids, *, now):
        if lease_ids:
            BEGUN.wait(30)
        return check(dispatcher, lease_ids, now=now)

    monkeypatch.setattr(Dispatcher, "check_overdue_attempts", check_once_begun)
