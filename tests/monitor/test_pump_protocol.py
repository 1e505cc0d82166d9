"""The releases of pumps are told apart by their protocol numbers."""

import pytest
from django.db import connection
from django.utils import timezone

from backwave_django.core.protocol import PumpProtocol
from backwave_django.monitor.pumps import find_pumps_older_than, read_pump_views
from backwave_django.store.pumps import PUMP_PROTOCOL_SQL
from tests.support.factories import PumpFactory


@pytest.mark.django_db
@pytest.mark.parametrize(
    ("row", "number"),
    [
        ({"release_1_0": True}, 0),
        ({"release_1_1": True}, 1),
        ({"protocol": None}, 2),
        ({"protocol": 3}, 3),
        ({"protocol": 99, "enforces_strict_rates": False, "obeys_schedule_dates": False}, 99),
    ],
)
def test_store_and_monitor_read_the_same_number_from_the_row_of_each_release(row, number):
    now = timezone.now()
    pump = PumpFactory(seen_at=now, **row)
    with connection.cursor() as cursor:
        cursor.execute(f"SELECT {PUMP_PROTOCOL_SQL} FROM backwave_pump p")  # noqa: S608 - a constant
        assert cursor.fetchone() == (number,)
    for protocol in PumpProtocol:
        older = find_pumps_older_than(protocol, read_pump_views(clock=now))
        assert older == ([pump] if number < protocol else [])
