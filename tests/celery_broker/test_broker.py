"""The real Celery on ``backwave://``, with the harness as its worker."""

import asyncio
import pickle
import re
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing
from datetime import UTC, datetime, timedelta
from decimal import Decimal
from fnmatch import fnmatchcase
from uuid import UUID

import pytest
from celery import chord, exceptions, group, signals
from celery.schedules import crontab, schedule
from django.core import checks
from django.db import connection, connections, transaction
from django.urls import reverse
from kombu import Exchange, Queue
from kombu.common import Broadcast
from kombu.exceptions import ContentDisallowed

import backwave_django as backwave
from backwave_django import monitor, operations
from backwave_django.celery_broker import source
from backwave_django.celery_broker.beat import exit_if_pumps_run_beat, get_beat_entries
from backwave_django.celery_broker.messages import task_wire_name
from backwave_django.jobs.declare.registry import registry
from backwave_django.jobs.schedules import schedules
from backwave_django.jobs.validators import check_wire_name
from backwave_django.logs import warn_once
from backwave_django.models import Job, Outcome
from backwave_django.models.celery import CeleryChord, CeleryPart, CeleryValue
from backwave_django.store import default_store
from backwave_django.store.declared_schedules import sync_schedules
from backwave_django.testing import Harness
from tests.support.celery.mill import work
from tests.support.celery.mill.work import NOTES, Jam, add, echo, jam, total
from tests.support.paths import ROOT

pytestmark = pytest.mark.usefixtures("app")
GUIDE = ROOT / "docs/how-to/integrate/come-from-celery.md"
PREFORK = {"broker_transport_options": {"pool": "prefork"}}
ACTOR = backwave.Actor(name="maria")


@pytest.fixture
def harness(app, db):
    with Harness(raises=False) as harness:
        yield harness


def job_of(result):
    return Job.objects.filter(about=result.id).latest("id")


def problems():
    return {
        each.id.removeprefix("backwave."): each.msg for each in checks.run_checks(tags=["backwave"])
    }


def test_a_task_is_a_job_in_the_callers_transaction(harness):
    with transaction.atomic():
        add.delay(1, 1)
        transaction.set_rollback(True)
    result = add.delay(2, y=3)
    assert [job.wire_name for job in harness.enqueued(add)] == ["celery:mill.add"]
    assert (result.get(), job_of(result).state) == (5, "succeeded")


def test_a_test_asserts_a_tasks_arguments_beside_a_task_of_another_project(harness, app):
    app.send_task("elsewhere.add", [2])
    add.apply_async([2], {"y": 3}, kwargsrepr="hidden")
    harness.assert_enqueued(add, x=2, y=3)
    harness.assert_not_enqueued(add, 3)
    harness.assert_enqueued(add.s(2, y=3))
    harness.assert_not_enqueued(add.s(3))
    with pytest.raises(AssertionError) as caught:
        harness.assert_not_enqueued()
    assert "celery:elsewhere.add(" in str(caught.value)
    assert "celery:mill.add(x='********', y='********')" in str(caught.value)


@pytest.mark.parametrize(
    "value",
    [
        {"b": Decimal("1.10"), "a": datetime(2026, 1, 1, tzinfo=UTC)},
        {"$tuple": [1]},
        "nul \0 and \ud800",
        b"\xff",
        10**30,
        "x" * 1_000_000,
    ],
    ids=lambda value: type(value).__name__,
)
def test_values_arrive_as_celery_sends_them(harness, value):
    assert echo.delay(value).get() == value
    assert echo.apply_async(kwargs={"value": value}, compression="gzip").get() == value


def test_a_message_over_the_limit_is_refused(harness):
    with pytest.raises(backwave.PayloadTooLarge):
        echo.delay("x" * 1_100_000)
    assert not Job.objects.exists()


@pytest.mark.parametrize("task_id", ["order 42/ü", "x" * 300, "nul \0"], ids=len)
def test_any_text_is_a_task_id(harness, task_id):
    assert add.apply_async((1, 2), task_id=task_id).get() == 3


def test_each_task_name_has_a_wire_name_of_its_own():
    names = ["a b", "a:20:b", "ü/ß", "x" * 300, "x" * 301]
    assert len({check_wire_name(task_wire_name(name)) for name in names}) == len(names)


def test_pickle_is_decoded_only_if_it_is_accepted(harness, conf, admin_client, monkeypatch):
    refused = echo.apply_async([{1, 2}], serializer="pickle")
    with pytest.raises(ContentDisallowed):
        refused.get()
    conf.accept_content = ["json", "pickle"]
    accepted = total.apply_async([{1, 2}], serializer="pickle")
    with monkeypatch.context() as patch:
        patch.setattr(pickle, "load", None)
        page = admin_client.get(reverse("admin:backwave_job_change", args=[job_of(accepted).pk]))
    assert (page.status_code, accepted.get(), "W042" in problems()) == (200, 3, True)


def test_the_admin_shows_arguments_by_name_and_masks_secrets(harness, admin_client):
    result = echo.delay("rye", "hunter2")
    for url in ("changelist", "change"):
        args = [job_of(result).pk] if url == "change" else []
        page = admin_client.get(reverse(f"admin:backwave_job_{url}", args=args)).text
        assert ("celery:mill.echo" in page, "rye" in page, "hunter2" in page) == (True, True, False)


def test_a_failure_has_its_own_exception_and_needs_no_second_job(harness):
    result = work.audited.delay()
    with pytest.raises(Jam):
        result.get()
    assert [NOTES[0], NOTES[1].args] == ["called", (result.id,)]
    assert Outcome.objects.get().error_class == "tests.support.celery.mill.work.Jam"
    assert Job.objects.get().state == "dead_lettered"


def test_a_retry_inside_a_transaction_is_the_same_job_again(harness):
    result = work.stubborn.apply_async(headers={"shift": "late"})
    # Celery counts the 60 s on the real clock, so a pause of this process shortens them.
    assert (harness.advance(seconds=45), result.state) == (1, "RETRY")
    with pytest.raises(Jam):
        result.get()
    assert [(number, {"shift": "late"}) for number in range(3)] == NOTES
    assert Job.objects.get().spent == 3


def test_a_retry_is_logged_as_in_celery_and_only_the_last_failure_as_a_problem(harness, caplog):
    caplog.set_level("INFO")
    with pytest.raises(Jam):
        work.stubborn.delay().get()
    assert sum("retry: Retry in" in line for line in caplog.messages) == 2
    problems = [each for each in caplog.records if each.name == "backwave.job" and each.exc_info]
    assert [each.levelname for each in problems] == ["ERROR"]


def test_a_retry_passes_new_headers_to_the_next_attempt(harness):
    with pytest.raises(Jam):
        work.stubborn.delay(headers={"shift": "night"}).get()
    assert NOTES == [(0, None), (1, {"shift": "night"}), (2, {"shift": "night"})]
    assert Job.objects.count() == 1


def test_headers_that_a_library_adds_reach_the_next_attempt_of_the_same_job(harness):
    def stamp(headers, **_):
        headers["sent"] = headers["retries"] + 1

    signals.before_task_publish.connect(stamp)
    try:
        with pytest.raises(Jam):
            work.stubborn.delay().get()
    finally:
        signals.before_task_publish.disconnect(stamp)
    assert [(number, {"sent": number + 1}) for number in range(3)] == NOTES
    assert Job.objects.get().spent == 3


def test_a_beat_entry_that_cannot_be_published_fails_its_job(harness, monkeypatch):
    def refuse(*_args, **_options):
        raise Jam

    monkeypatch.setattr(work.note, "apply_async", refuse)
    registry.load()
    sync_schedules(default_store(), now=harness.now)
    operations.trigger_schedule("friday the 13th", actor=ACTOR, now=harness.now)
    harness.run_until_idle()
    assert Outcome.objects.get().error_class == "celery.beat.SchedulingError"


def test_a_replacement_outlasts_the_tasks_rollback(harness):
    assert (work.delegate.s() | add.s(10)).delay().get() == 13


def test_a_rejected_task_comes_again_or_fails(harness):
    assert work.shy.delay().get() == "second time"
    with pytest.raises((exceptions.Reject, backwave.BackwaveError)):
        work.refusing.delay().get()


def test_a_chord_gives_its_body_the_results_in_order(harness):
    header = [add.s(n, n).set(countdown=9 - n) for n in range(4)]
    assert chord(header, echo.s()).delay().get() == [0, 2, 4, 6]
    assert group(header).delay().get() == [0, 2, 4, 6]
    assert not CeleryPart.objects.exists()


def test_a_frozen_chord_runs_again_although_a_member_ends_while_it_is_sent(harness):
    def run_at_once(**_message):
        signals.after_task_publish.disconnect(run_at_once)
        harness.run_until_idle()

    frozen = chord([add.s(1, 1), add.s(2, 2)], total.s())
    frozen.freeze()  # Both runs have the same IDs.
    for run in (1, 2):
        signals.after_task_publish.connect(run_at_once)
        frozen.delay()
        harness.run_until_idle()
        bodies = Job.objects.filter(wire_name=task_wire_name(total.name), state="succeeded")
        assert bodies.count() == run


def test_a_requeued_member_completes_the_chord_that_it_had_failed(app, harness):
    result = chord([add.s(1, 1), jam.s(5)], total.s().on_error(work.broken_errback.s())).delay()
    with pytest.raises(Jam):
        result.get()
    assert (result.state, NOTES) == ("FAILURE", ["ChordError"])
    NOTES.append("mended")
    failed = Job.objects.filter(state="dead_lettered").values_list("id", flat=True)
    operations.requeue(failed, actor=ACTOR, now=harness.now)
    harness.run_until_idle()
    assert app.AsyncResult(result.id).get() == 7


def test_a_lost_task_fails_its_chord_unless_it_acks_late(harness):
    lost = chord([add.s(1, 1)], total.s()).delay()
    again = chord([work.late.s(1, name="late")], total.s()).delay()
    harness.crash_pump()
    with pytest.raises(exceptions.WorkerLostError):
        lost.get()
    assert (lost.state, again.get()) == ("FAILURE", 2)


@pytest.mark.parametrize("options", [{"expires": -1}, {"countdown": 60, "expires": 30}], ids=str)
def test_an_expired_task_is_revoked_and_ends_its_chord(harness, options):
    result = chord([add.s(1, 1).set(**options)], total.s()).delay()
    with pytest.raises(exceptions.TaskRevokedError, match="expired"):
        result.get()
    assert result.state == "FAILURE"


def test_revoking_stops_a_task_that_waits_or_is_not_yet_published(app, harness):
    waiting, later = add.delay(1, 1), (add.s(1, 1) | work.note.s()).delay()
    app.control.revoke([waiting.id, later.id])
    harness.run_until_idle()
    assert [(each.state, job_of(each).state) for each in (waiting, later)] == [
        ("REVOKED", "succeeded")  # the observer's job
    ] * 2
    assert (NOTES, Job.objects.filter(state="cancelled").count()) == ([], 2)


def test_an_id_that_is_revoked_before_its_message_never_runs(app, harness):
    add.delay(1, 1).get()
    harness.advance(seconds=1)
    app.control.revoke("chosen")
    result = add.apply_async((1, 1), task_id="chosen")
    harness.run_until_idle()
    assert (result.state, Job.objects.filter(state="cancelled").count()) == ("REVOKED", 1)


def test_a_task_that_outlives_the_revocation_of_its_id_is_warned_of_once(app, harness, caplog):
    warn_once.cache_clear()
    add.apply_async((1, 1), task_id="chosen").revoke()
    harness.run_until_idle()
    assert "runs with a revoked ID" not in caplog.text
    for _ in range(2):
        add.apply_async((1, 1), task_id="chosen")
    harness.run_until_idle()
    assert caplog.text.count("runs with a revoked ID") == 1


def test_the_settings_of_the_guide_pass_the_checks(conf, db, settings):
    names = {"INSTALLED_APPS": []}
    for block in re.findall(
        r"```python\n# settings.py\n(.*?)```", GUIDE.read_text(), flags=re.DOTALL
    ):
        exec(block.replace("shop.tasks.render", "mill.add"), names)  # noqa: S102 - our own docs
    conf.update({key[7:].lower(): names[key] for key in names if key.startswith("CELERY_")})
    settings.BACKWAVE = settings.BACKWAVE | names["BACKWAVE"]
    found = [code for code in problems() if fnmatchcase(code, "?0[457]?")]
    assert found == (["E072"] if connection.vendor == "sqlite" else [])


def test_an_operators_cancellation_reaches_celery_and_can_be_undone(app, harness):
    result, revoked = add.delay(1, 1), []
    job_id = job_of(result).pk

    def receiver(request, **_):
        revoked.append(request.id)

    signals.task_revoked.connect(receiver)
    backwave.JobHandle(job_id).cancel(actor="maria")
    harness.run_until_idle()
    assert (result.state, revoked) == ("REVOKED", [result.id])
    operations.requeue([job_id], actor=ACTOR, now=harness.now)
    harness.run_until_idle()
    assert app.AsyncResult(result.id).get() == 2


def test_a_task_that_no_pump_knows_fails_after_the_grace(app, harness):
    with pytest.raises(exceptions.NotRegistered):
        app.send_task("mill.forgotten").get(timeout=7 * 86_400)


def test_routes_rates_and_priorities_apply(harness):
    work.letter.delay("ada")
    work.letter.apply_async(["last"], priority=9)
    work.letter.apply_async(["bob"], priority=1)
    assert {job.queue for job in harness.enqueued()} == {"mail"}
    assert (harness.advance(seconds=11), NOTES) == (2, ["ada", "bob"])


def test_an_exchange_routes_to_its_queues_or_refuses(app, harness, monkeypatch):
    topics = Exchange("topics", "topic")
    monkeypatch.setitem(app.amqp.queues, "mail", Queue("mail", topics, "post.#"))
    add.apply_async((1, 1), exchange="topics", routing_key="post.letter")
    assert [job.queue for job in harness.enqueued()] == ["mail"]
    for route in ({"exchange": "topics", "routing_key": "none"}, {"queue": Broadcast("all")}):
        with pytest.raises(backwave.UsageError):
            add.apply_async((1, 1), **route)


def test_job_options_give_a_task_a_queue_and_a_limit(harness, settings):
    limit = backwave.Limit("sum:*", 1, by=lambda x: x)
    options = {"celery:mill.a*": {"queue": "mail"}, "celery:mill.add": {"limit": limit}}
    settings.BACKWAVE = {**settings.BACKWAVE, "JOB_OPTIONS": options}
    job = job_of(add.delay(7, 1))
    assert (job.queue, job.limit_key) == ("mail", "sum:7")


def test_a_job_without_a_message_runs_its_task(app, harness):
    handle = backwave.enqueue("mill.add", 1, y=2)
    assert app.AsyncResult(str(handle.id)).get() == 3


def test_a_wait_in_the_publishing_transaction_is_refused(db):
    for result in (add.delay(1, 1), group(add.s(1, 1), add.s(2, 2)).delay()):
        with pytest.raises(backwave.InsideTransaction):
            result.get()


def test_async_code_publishes_and_reads(transactional_db):
    async def view():
        result = chord([add.s(1, 1)], total.s()).delay()
        return result.state

    assert (asyncio.run(view()), Job.objects.count()) == ("PENDING", 1)


def test_a_listed_task_outlasts_a_rollback_or_a_check_refuses(app, conf, transactional_db):
    conf.broker_transport_options = {"outside_transaction": ["mill.a*"]}
    if connection.vendor == "sqlite":
        assert "second writer" in problems()["E072"]
        return
    with app.connection_for_write() as broker, transaction.atomic():
        add.apply_async((1, 1), connection=broker)
        echo.apply_async([1], connection=broker)
        transaction.set_rollback(True)
    assert Job.objects.get().wire_name == "celery:mill.add"


def test_beat_schedule_runs_when_both_days_match(db):
    with Harness(now=datetime(2026, 10, 12, tzinfo=UTC)) as harness:
        registry.load()
        schedules._declared = [each for each in schedules._declared if "13" in (each.name or "")]
        sync_schedules(default_store(), now=harness.now)
        harness.advance(days=32)
        assert NOTES == []  # 13 October is a Tuesday
        harness.advance(hours=6)
    assert [(text, headers["shift"]) for text, headers in NOTES] == [("unlucky", "early")]
    job = Job.objects.get(wire_name="celery:mill.note")
    assert job.due_at == datetime(2026, 11, 13, 5, 30, tzinfo=UTC)


def test_schedule_of_an_entry_shows_the_end_of_its_task(conf, db):
    with Harness(now=datetime(2026, 11, 13, tzinfo=UTC), raises=False) as harness:
        registry.load()
        schedules._declared = [each for each in schedules._declared if "13" in (each.name or "")]
        (name,) = (each.name for each in schedules._declared)
        entry = {**conf.beat_schedule[name], "task": "mill.add", "args": [1, "a"], "kwargs": {}}
        conf.beat_schedule = {name: entry}
        sync_schedules(default_store(), now=harness.now)
        harness.advance(hours=6)
        view = monitor.read_schedule_view(name, clock=harness.now)
    task = Job.objects.get(wire_name="celery:mill.add", schedule=name)
    assert [(run.id, run.state) for run in view.runs] == [(task.pk, "dead_lettered")]
    assert view.status == "failing"


@pytest.mark.parametrize("options", [{"expires": 30}, {"expires": 50, "countdown": 40}], ids=str)
@pytest.mark.parametrize(("waits", "runs"), [(10, 1), (100, 0)])
def test_an_entry_expires_counted_from_its_time(conf, db, options, waits, runs):
    entry = {"task": "mill.note", "schedule": 3600, "args": ["fresh"], "options": options}
    conf.beat_schedule = {"hourly": entry}
    with Harness(raises=False) as harness:
        registry.load()
        registry.find("backwave.celery_beat").options(delay=waits).enqueue("hourly")
        harness.advance(seconds=200)
    assert len(NOTES) == runs


def test_a_second_beat_is_refused_unless_the_project_names_a_scheduler(app, conf):
    with pytest.raises(SystemExit, match="Pumps run beat_schedule"):
        exit_if_pumps_run_beat(add)
    conf.beat_scheduler = "celery.beat.PersistentScheduler"
    exit_if_pumps_run_beat(add)
    assert "I040" in problems()
    found = checks.run_checks(tags=["backwave"])
    hints = [each.hint for each in found if each.id == "backwave.I040"]
    assert hints == ["Keep celery beat running."]
    assert "friday the 13th" not in {each.name for each in schedules.specs()}


def test_results_and_ended_chords_expire(harness):
    result = chord([jam.s()], total.s()).delay()
    harness.run_until_idle()
    for days, state, chords in ((0.9, "FAILURE", 1), (0.2, "PENDING", 1), (30, "PENDING", 0)):
        harness.advance(days=days)
        backwave.enqueue("backwave.celery_purge").wait(1)
        assert (result.backend.get_state(result.id), CeleryChord.objects.count()) == (state, chords)
    assert (CeleryValue.objects.count(), CeleryPart.objects.count()) == (0, 0)


def test_loading_the_tasks_declares_the_purge_without_a_warning(app, caplog):
    source.CeleryTaskSource().load()
    assert schedules.has("backwave.celery_purge")
    assert "declared after" not in caplog.text


def test_other_remote_control_and_consumers_are_refused(app, harness):
    add.delay(1, 1)
    with pytest.raises(backwave.UsageError, match="pool_grow"):
        app.control.pool_grow()
    with app.connection() as broker, pytest.raises(backwave.UsageError, match="runpumps"):
        app.amqp.TaskConsumer(broker).consume()
    assert (app.control.purge(), Job.objects.filter(state="cancelled").count()) == (1, 1)


def test_a_property_arrives_with_its_type(harness):
    user_id = UUID(int=7)
    assert work.owner.apply_async(user_id=user_id, other=object()).get() == repr(user_id)


def test_a_retry_after_the_expiry_revokes_the_task(harness):
    result = work.poll.apply_async(expires=4)
    with pytest.raises(exceptions.TaskRevokedError, match="expired"):
        result.get()
    assert result.state == "REVOKED"


def test_the_channel_counts_due_tasks_and_says_that_it_is_no_redis(app, harness):
    for countdown in (None, None, None, 60):
        add.apply_async((1, 1), countdown=countdown)
    with app.connection() as broker:
        channel = broker.channel()
        answers = [channel.queue_declare("celery", passive=each) for each in (True, False)]
        assert [*(each.message_count for each in answers), channel._size("celery")] == [3, 3, 3]
        for owner in (channel, app.backend):
            with pytest.raises(AttributeError, match="needs Redis itself"):
                owner.client.llen("celery")


def test_polling_in_the_publishing_transaction_is_refused_but_a_look_is_not(db, monkeypatch):
    monkeypatch.setattr("backwave_django.celery_broker.results._POLLING_SECONDS", 0)
    result = add.delay(1, 1)
    assert (result.state, result.ready()) == ("PENDING", False)
    with pytest.raises(backwave.InsideTransaction):
        any(result.ready() for _ in range(100))


@pytest.mark.database("postgresql")
def test_open_transactions_revoke_without_waiting_for_each_other(app, transactional_db):
    def revoke_another():
        with closing(connections["default"]):
            app.control.revoke("second")

    with ThreadPoolExecutor() as thread, transaction.atomic():
        app.control.revoke("first")
        thread.submit(revoke_another).result(timeout=30)
    assert (app.AsyncResult("first").state, app.AsyncResult("second").state) == ("REVOKED",) * 2


def test_results_that_do_not_expire_by_themselves_get_the_cleanup_of_beat(app, conf, monkeypatch):
    assert "celery.backend_cleanup" not in get_beat_entries(app)
    monkeypatch.setattr(type(app.backend), "supports_autoexpire", False)
    assert get_beat_entries(app)["celery.backend_cleanup"]["schedule"] == crontab("0", "4")
    conf.beat_schedule = {}
    assert get_beat_entries(app) == {}


def test_a_check_names_an_old_url_that_wins_without_its_password(db, settings, monkeypatch):
    settings.CELERY_BROKER_URL = "backwave://"
    monkeypatch.setenv("CELERY_BROKER_URL", "redis://:hunter2@localhost")
    assert problems()["W045"].endswith("sends its tasks to redis://.")


def test_a_check_names_a_mistyped_task_in_job_options(db, settings):
    options = {key: {"own_process": True} for key in ("celery:mill.ad", "celery:mill.e*")}
    settings.BACKWAVE = {**settings.BACKWAVE, "JOB_OPTIONS": options}
    found = [each.msg for each in checks.run_checks(tags=["backwave"]) if each.id.endswith("W049")]
    assert [("'celery:mill.ad'" in each) for each in found] == [True]


def test_a_check_names_a_mistyped_task_outside_the_transaction(db, conf):
    conf.broker_transport_options = {"outside_transaction": ["mill.ad", "mill.e*"]}
    found = [each.msg for each in checks.run_checks(tags=["backwave"]) if each.id.endswith("W062")]
    assert [("'mill.ad'" in each) for each in found] == [True]


@pytest.mark.parametrize(("version", "code"), [((9, 0, 0), "W040"), ((5, 6, 3), "E130")])
def test_a_check_names_an_untested_version_of_celery(db, monkeypatch, version, code):
    monkeypatch.setattr("celery.VERSION", version)
    assert f"backwave.{code}" in [each.id for each in checks.run_checks(tags=["backwave"])]


def test_the_mill_passes_the_checks(db):
    assert [code for code in problems() if fnmatchcase(code, "?0[47]?")] == []


@pytest.mark.parametrize(
    ("changes", "code", "words"),
    [
        ({"worker_concurrency": 4}, "W041", "worker_concurrency"),
        ({"task_send_sent_event": True}, "W041", "task_send_sent_event"),
        ({"broker_transport_options": {"visibility_timeout": 1}}, "W041", "visibility_timeout"),
        ({"broker_transport_options": {"priorities": "up"}}, "E072", "low_first"),
        ({"broker_transport_options": {}, "task_default_priority": 5}, "W043", "order"),
        ({"broker_transport_options": {}}, "E073", "pool"),
        ({"broker_transport_options": {"pool": "gevent"}}, "E072", "prefork"),
        ({"beat_cron_starting_deadline": 60}, "W041", "beat_cron_starting_deadline"),
        ({"result_chord_expires": 60}, "W041", "result_chord_expires"),
        ({"broker_read_url": "memory://"}, "W041", "broker_read_url"),
        (PREFORK | {"worker_concurrency": "many"}, "E072", "worker_concurrency='many'"),
        (PREFORK | {"worker_max_tasks_per_child": -1}, "E072", "worker_max_tasks_per_child=-1"),
        (PREFORK | {"worker_max_memory_per_child": "1GB"}, "E072", "an integer"),
        ({"task_protocol": 1}, "E072", "task_protocol"),
        ({"result_backend": "rpc://"}, "E072", "rpc"),
        ({"beat_schedule": {"x": {"task": "t", "schedule": 0.1}}}, "E071", "one second"),
        ({"beat_schedule": {"x": {"task": "t"}}}, "E071", "no 'schedule'"),
        (
            {"beat_schedule": {"x": {"task": "t", "schedule": schedule(timedelta(1), True)}}},  # noqa: FBT003
            "E071",
            "plain interval",
        ),
    ],
)
@pytest.mark.django_db
def test_a_check_names_what_cannot_be_had(app, conf, changes, code, words):
    conf.update(changes)
    assert words in problems()[code]


def test_a_check_names_the_unserved_queue_of_a_beat_entry(db, app, conf, settings):
    conf.beat_schedule = {"x": {"task": "t", "schedule": crontab(), "options": {"queue": "q"}}}
    queues = {each.queue for each in registry.all()}  # Those of other tests' job types too.
    settings.BACKWAVE = {"GROUPS": {"default": {"QUEUES": sorted(queues)}}}
    assert "'q'" in problems()["W044"]
