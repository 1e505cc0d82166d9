import pytest
from django.db import connection, connections

from backwave_django.pumps.sessions.connections import set_default_network_timeouts


@pytest.mark.database("postgresql")
@pytest.mark.django_db
def test_connections_get_timeouts_where_the_project_sets_none(monkeypatch):
    monkeypatch.setitem(connection.settings_dict, "OPTIONS", {"connect_timeout": 3})
    set_default_network_timeouts()
    ours = connections.create_connection("default")
    ours.ensure_connection()
    parameters = ours.connection.info.get_parameters()
    ours.close()
    assert parameters["connect_timeout"] == "3"
    assert parameters["tcp_user_timeout"] == "30000"
    assert parameters["keepalives_idle"] == "30"


@pytest.mark.database("sqlite")
def test_sqlite_needs_none():
    before = dict(connection.settings_dict["OPTIONS"])
    set_default_network_timeouts()
    assert connection.settings_dict["OPTIONS"] == before
