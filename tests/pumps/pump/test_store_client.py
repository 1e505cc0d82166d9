from datetime import timedelta

import pytest

import backwave_django as backwave
from backwave_django import conf
from backwave_django.core.contract import ClaimRequest
from backwave_django.core.driver import commands as c
from backwave_django.core.driver import events as e
from backwave_django.models import Pump
from backwave_django.pumps.node.node import Node
from backwave_django.pumps.plans import plan_node
from backwave_django.pumps.pump.store_client import (
    ReportAndClaim,
    StoreClient,
    merge_reports_with_claims,
)
from backwave_django.pumps.reporting.counts import AttemptCounter
from backwave_django.pumps.reporting.progress import ProgressBuffer
from backwave_django.store import open_pump_store
from tests.support.waiting import until

HOURS = timedelta(hours=8)


@backwave.job("exchange.note")
def note() -> None:
    return None


@pytest.fixture
def pump():
    config, _ = conf.read({})
    assert config is not None
    return Node(plan_node(config, groups=["default"]), config=config).pumps[0]


@pytest.fixture
def exchange(pump, transactional_db):
    config, _ = conf.read({})
    assert config is not None
    store = open_pump_store(
        config.database,
        config.store_settings,
        application_name="backwave:test",
        lease_duration=timedelta(minutes=1),
    )
    exchange = StoreClient(
        store=store,
        clock=pump._state.clock,
        info=pump.info,
        health_tracker=pump.health_tracker,
        status=lambda: pump.health_tracker.status(executing=0, abandoned=0),
        progress=ProgressBuffer(),
        attempt_counter=AttemptCounter(),
    )
    exchange.start()
    yield exchange
    store.close()


def claim(pump, *, limit=10):
    return c.Claim(
        request=ClaimRequest(
            pump_id=pump.info.id,
            queues=("default",),
            limit=limit,
            lease_duration=timedelta(minutes=1),
        )
    )


def has_claimed(exchange, pump):
    answered = exchange.run_command(claim(pump))
    assert isinstance(answered, e.Claimed)
    return bool(answered.answer.jobs)


@pytest.mark.parametrize("hours", [HOURS, -HOURS], ids=["ahead", "behind"])
def test_a_clock_that_is_hours_off_is_measured_before_a_lease_is_trusted(
    exchange, pump, hours, caplog
):
    note.enqueue()
    clock = pump._state.clock
    there = clock.now()
    mark = clock.monotonic()
    clock.set_to_database_time(there + hours, sent_at=mark, received_at=mark)
    answered = exchange.run_command(claim(pump))
    assert isinstance(answered, e.Claimed)
    assert abs(clock.now() - there) < timedelta(minutes=1)
    assert "database's clock moved by" in caplog.text


def test_a_registry_row_that_is_gone_is_written_again(exchange, pump):
    Pump.objects.all().delete()
    answered = exchange.run_command(c.Heartbeat(leases=()))
    assert isinstance(answered, e.HeartbeatReturned)
    assert Pump.objects.get().id == pump.info.id


def test_dead_pumps_are_retired_once_their_leases_are_ended(exchange, pump):
    note.enqueue()
    until(lambda: has_claimed(exchange, pump))
    answered = exchange.run_command(c.ExpireDeadPumpLeases(pumps=(pump.info.id,)))
    assert isinstance(answered, e.SweepReturned)
    assert answered.answer.count == 1
    assert Pump.objects.get().problem == "its process has died"


def test_a_report_is_merged_with_the_claim_right_after_it(pump):
    report, asked, beat = c.Report(outcomes=()), claim(pump), c.Heartbeat(leases=())
    turn = ReportAndClaim(report=report, claim=asked)
    assert merge_reports_with_claims((report, asked, asked)) == [turn, asked]
    assert merge_reports_with_claims((report, beat, asked)) == [report, beat, asked]
    assert merge_reports_with_claims((asked, report)) == [asked, report]
