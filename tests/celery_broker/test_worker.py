"""What a project gets from a worker besides tasks: its logs, and its own commands."""

import logging
import logging.handlers
import sys
from uuid import UUID

import pytest
from celery import signals
from celery.result import task_join_will_block
from celery.worker.control import Panel, control_command
from django.db import connection, transaction

import backwave_django as backwave
from backwave_django.celery_broker import checks, worker
from backwave_django.celery_broker.messages import HOSTNAME
from tests.support.celery.mill.work import add
from tests.support.waiting import until


@pytest.fixture
def start(app, conf, transactional_db, monkeypatch):
    """Return the block in which this process is a worker with a pool and settings."""
    for name in ("celery", "celery.task", "celery.redirected"):
        monkeypatch.setattr(logging.getLogger(name), "handlers", [])
        monkeypatch.setattr(logging.getLogger(name), "propagate", True)

    def start(pool="prefork", **settings):
        monkeypatch.setitem(conf.broker_transport_options, "pool", pool)
        conf.update(settings)
        return worker.worker_lifecycle(app, is_main=True, runs_tasks=True)

    worker.run_worker_init.cache_clear()
    yield start
    worker.run_worker_init.cache_clear()


@pytest.fixture
def reloads(monkeypatch):
    """The calls of the project's own command ``reload_prices``."""
    monkeypatch.setattr("backwave_django.celery_broker.broadcasts._POLL_INTERVAL_SECONDS", 0.01)
    for name in ("data", "meta"):
        monkeypatch.setattr(Panel, name, dict(getattr(Panel, name)))
    calls = []

    @control_command()
    def reload_prices(state, shop):
        calls.append(shop)
        assert (state.hostname, bool(shop)) == (HOSTNAME, True)

    return calls


@pytest.mark.parametrize(
    ("settings", "is_logged"),
    [
        ({}, True),
        ({"pool": "threads"}, False),
        ({"worker_redirect_stdouts": False}, False),
        ({"worker_redirect_stdouts_level": "DEBUG"}, False),
    ],
)
def test_what_a_task_prints_is_logged_or_shown(start, settings, is_logged, capsys, monkeypatch):
    monkeypatch.setattr(logging.getLogger("celery.redirected"), "level", logging.WARNING)
    logging.getLogger("celery.redirected").addHandler(kept := logging.handlers.BufferingHandler(9))
    with start(**settings):
        sys.stdout.write("ground\n")
    sys.stdout.write("swept\n")
    assert [each.getMessage() for each in kept.buffer] == ["ground"] * is_logged
    assert capsys.readouterr().out == ("swept\n" if is_logged else "ground\nswept\n")


def test_without_handlers_of_the_project_a_tasks_log_is_shown(start, capfd, monkeypatch):
    with monkeypatch.context() as patch:
        patch.setattr(logging.getLogger(), "handlers", [])
        with start():
            logging.getLogger("celery.task.mill").warning("jammed")
            sys.stdout.write("ground\n")
    assert [line.split()[-1] for line in capfd.readouterr().err.splitlines()] == [
        "jammed",
        "ground",
    ]


@pytest.mark.parametrize("pool", ["prefork", "threads"])
@pytest.mark.slow
def test_the_signals_of_logging_are_sent_or_named_by_a_check(start, pool):
    names = []

    def receive(logger, loglevel, logfile, format, colorize, **_):  # noqa: A002 - Celery's name
        names.append(logger.name)

    for each in (signals.after_setup_logger, signals.after_setup_task_logger):
        each.connect(receive)
    try:
        with start(pool):
            is_named = "after_setup_task_logger" in str(checks.check_celery_apps())
    finally:
        for each in (signals.after_setup_logger, signals.after_setup_task_logger):
            each.disconnect(receive)
    assert (names, is_named) == (
        (["root", "celery.task"], False) if pool == "prefork" else ([], True)
    )


def test_an_own_command_runs_once_in_each_worker_that_it_is_for(app, start, reloads, caplog):
    def send(shop, **options):
        app.control.broadcast("reload_prices", {"shop": shop}, **options)

    send("before the start")
    with start("threads"):
        with transaction.atomic():
            send("rolled back")
            transaction.set_rollback(True)
        send("")  # Its handler fails.
        send("elsewhere", destination=["celery@elsewhere"])
        send("unmatched", pattern="other@*", matcher="glob")
        send("here", destination=[HOSTNAME])
        send(last := UUID(int=7))
        until(lambda: last in reloads)
    assert reloads == ["", "here", last]
    assert caplog.text.count("remote control command failed") == 1


@pytest.mark.parametrize("pool", ["prefork", "threads"])
def test_with_one_slot_a_task_may_not_wait_for_another_also_without_a_supervisor(start, pool):
    with start(pool):
        assert task_join_will_block() is (pool == "prefork")
    assert not task_join_will_block()


def test_an_own_command_has_no_replies(app, db, reloads):
    with pytest.raises(backwave.UsageError, match="reply=False"):
        app.control.broadcast("reload_prices", {"shop": "a"}, reply=True)


def test_the_option_llen_gives_the_channel_a_client_that_only_counts(app, db):
    add.delay(1, 1)
    with app.connection() as broker:
        assert not hasattr(broker.channel(), "client")
    with app.connection(transport_options={"llen": True}) as broker:
        client = broker.channel().client
        assert (client.llen("celery"), client.llen("mail")) == (1, 0)
        with pytest.raises(AttributeError, match=r"client\.lrange needs Redis itself"):
            client.lrange("celery", 0, -1)
    refusal = pytest.raises(backwave.InvalidOption, match="llen")
    with app.connection(transport_options={"llen": "no"}) as broker, refusal:
        broker.channel().client.llen("celery")


def test_a_queue_is_empty_before_the_first_migrate(app, transactional_db):
    add.delay(1, 1)
    with connection.cursor() as cursor, app.connection() as broker:
        cursor.execute("ALTER TABLE backwave_job RENAME TO not_yet")
        try:
            assert broker.channel().queue_declare("celery").message_count == 0
        finally:
            cursor.execute("ALTER TABLE not_yet RENAME TO backwave_job")
