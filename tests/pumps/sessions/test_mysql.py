"""What an attempt leaves in its session of MySQL or MariaDB does not reach the next one."""

import threading

import pytest
from django.db import OperationalError, connection

import backwave_django as backwave
from tests.support.pumps.dirty_mysql import STATE_LEAKS, connection_number, snapshot_session
from tests.support.pumps.running import RunningNode
from tests.support.waiting import until

pytestmark = pytest.mark.database("mysql")


@pytest.mark.parametrize("way", list(STATE_LEAKS))
def test_nothing_reaches_the_next_attempt(slot, way):
    clean = slot.output(snapshot_session)
    slot.run_attempt(STATE_LEAKS[way])
    assert slot.output(snapshot_session) == clean


def test_each_attempt_has_a_new_session(slot):
    assert slot.output(connection_number) != slot.output(connection_number)


def count_statements_so_far():
    with connection.cursor() as cursor:
        cursor.execute("SHOW SESSION STATUS LIKE 'Questions'")
        return int(cursor.fetchone()[1])


def test_server_is_asked_for_its_version_again_only_after_it_has_changed(slot, set_up):
    slot.output(connection_number)
    options = {**connection.settings_dict["OPTIONS"], "sql_mode": "ANSI_QUOTES"}
    set_up(OPTIONS=options)
    assert slot.output(lambda: sorted(connection.sql_mode)) == ["ANSI_QUOTES"]
    known = slot.output(count_statements_so_far)
    set_up(OPTIONS=options | {"sql_mode": "STRICT_ALL_TABLES"})
    assert known == slot.output(count_statements_so_far) - 1


def test_job_that_reconnects_to_another_server_leaves_nothing_of_the_old_one(slot, set_up):
    options = connection.settings_dict["OPTIONS"]
    set_up(OPTIONS=options | {"sql_mode": "ANSI_QUOTES"})

    def reconnect():
        connection_number()
        connection.close()
        connection.settings_dict["OPTIONS"]["sql_mode"] = "STRICT_ALL_TABLES"
        connection_number()

    def read_mode():
        connection_number()
        return connection.mysql_server_data["sql_mode"]

    slot.output(reconnect)
    assert slot.output(read_mode) == "STRICT_ALL_TABLES"


@pytest.mark.slow
def test_refused_cancellation_is_tried_again_and_logged_once(transactional_db, on_connect, caplog):
    refusals, has_ended = [], threading.Event()

    @backwave.job("mysql.sleeps", timeout=1, retry=backwave.Retry(1))
    def sleeps():
        try:
            connection.cursor().execute("SELECT SLEEP(90)")
        finally:
            has_ended.set()

    @on_connect
    def refuse_twice():
        if threading.current_thread().name == "backwave-cancel" and len(refusals) < 2:
            refusals.append(True)
            raise OperationalError(1040, "Too many connections")

    sleeps.enqueue()
    with RunningNode():
        until(has_ended.is_set)
    assert (len(refusals), caplog.text.count("Too many connections")) == (2, 1)
