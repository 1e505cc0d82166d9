"""Any role of the database may notify our channel of anything."""

from functools import partial

import pytest
from django.db import connection

from backwave_django.models import Pump
from backwave_django.store.hints import CHANNEL
from tests.support.pumps.forged_notifications import FORGED_PAYLOADS
from tests.support.pumps.notes import note
from tests.support.pumps.running import RunningNode
from tests.support.pumps.shared_state import SEEN
from tests.support.waiting import until

pytestmark = [pytest.mark.django_db(transaction=True), pytest.mark.database("postgresql")]


def test_no_forged_notification_stops_a_pump_or_its_listener(caplog):
    with RunningNode(POLL_INTERVAL=600) as running:
        until(Pump.objects.exists)
        until(lambda: all(pump.health_tracker.is_healthy() for pump in running.node.pumps))
        for number, payload in enumerate(FORGED_PAYLOADS):
            with connection.cursor() as cursor:
                cursor.execute("SELECT pg_notify(%s, %s)", [CHANNEL, payload])
            # The next poll is far away: only a hint can bring it forward.
            note.enqueue(number)
            until(partial(SEEN.__contains__, number), what=f"a job runs after {payload[:40]!r}")
    assert running.code == 0
    assert "ERROR" not in caplog.text
