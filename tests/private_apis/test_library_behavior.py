"""The private names of other libraries still mean what Backwave takes them to mean."""

import asyncio
import multiprocessing.util
import subprocess
import sys
from email.message import Message
from io import BytesIO
from unittest.mock import Mock
from urllib.error import HTTPError

import pytest
from celery import Celery, _state, group, signals
from celery.app import amqp
from celery.worker.request import Request
from django.contrib.auth.models import Group
from django.contrib.contenttypes.models import ContentType
from django.db import connection, transaction
from django.db.models.query import ModelIterable
from kombu import Connection

from backwave_django.jobs.runtime.durable import tasks


def inspect_suspended(body, look):
    """Run ``body`` in a task until it is suspended, and return ``look(task)``."""

    async def main():
        task = asyncio.create_task(body())
        for _turn in range(3):
            await asyncio.sleep(0)
        return look(task)

    return asyncio.run(main())


def sleeper():
    return asyncio.create_task(asyncio.sleep(3600))


def test_asyncio_fut_waiter_is_the_future_that_a_task_awaits():
    async def body():
        await asyncio.create_task(asyncio.sleep(3600), name="awaited")

    assert inspect_suspended(body, tasks.get_awaited_future).get_name() == "awaited"


@pytest.mark.parametrize(
    ("wait", "is_between_tasks"),
    [
        (lambda: asyncio.gather(sleeper()), True),
        (lambda: asyncio.wait([sleeper()]), True),
        (lambda: asyncio.sleep(3600), False),
    ],
    ids=["gather", "wait", "sleep"],
)
def test_asyncio_shows_which_tasks_a_task_waits_for(wait, is_between_tasks):
    async def body():
        await wait()

    def look(task):
        return tasks.is_waiting_for_tasks(task, asyncio.all_tasks()), tasks.is_waiting_for_tasks(
            task, set()
        )

    assert inspect_suspended(body, look) == (is_between_tasks, False)


def test_asyncio_callbacks_show_whether_a_task_is_awaited():
    async def body():
        await sleeper()

    def look(task):
        return tasks.is_awaited(task), tasks.is_awaited(tasks.get_awaited_future(task))

    assert inspect_suspended(body, look) == (False, True)


async def sleep_in_timeout():
    async with asyncio.timeout(60):
        await asyncio.sleep(3600)


async def wait_with_timeout():
    await asyncio.wait([sleeper()], timeout=60)


@pytest.mark.parametrize("body", [sleep_in_timeout, wait_with_timeout])
def test_asyncio_timers_show_the_timeout_around_a_task(body):
    assert 30 < inspect_suspended(body, lambda task: tasks.seconds_until_next_timeout({task})) <= 60


def test_email_payload_keeps_bytes_that_are_not_ascii():
    part = Message()
    part.set_payload(b"\xff")
    assert vars(part)["_payload"] == "\udcff"


def test_http_error_keeps_its_finalizer_in_closer():
    with HTTPError("https://example.org", 500, "", Message(), BytesIO()) as error:
        assert "_closer" in vars(error)


def test_multiprocessing_run_after_forkers_calls_what_was_registered(monkeypatch):
    monkeypatch.setattr(multiprocessing.util, "_afterfork_registry", {})
    owner, hook = Mock(), Mock()
    multiprocessing.util.register_after_fork(owner, hook)
    multiprocessing.util._run_after_forkers()
    hook.assert_called_once_with(owner)


def test_threading_register_atexit_runs_while_thread_pools_accept_work():
    program = (
        "import threading; from concurrent.futures import ThreadPoolExecutor as Pool;"
        "threading._register_atexit(lambda: Pool().submit(print, 'ran').result())"
    )
    assert subprocess.check_output([sys.executable, "-c", program], text=True) == "ran\n"


def test_django_marks_only_the_transaction_of_a_test(db):
    with transaction.atomic():
        assert [block._from_testcase for block in connection.atomic_blocks[-2:]] == [True, False]


def test_django_iterable_class_tells_instances_from_values():
    assert Group.objects.all()._iterable_class is ModelIterable
    assert not issubclass(Group.objects.values()._iterable_class, ModelIterable)


def test_django_keeps_content_types_in_cache(db, monkeypatch):
    cache = {}
    monkeypatch.setitem(vars(ContentType.objects), "_cache", cache)
    assert ContentType.objects.get_for_model(Group) in cache["default"].values()


@pytest.fixture
def app():
    def work():
        pass

    # Celery's own fixup for Django would connect signals that outlive the test.
    options = {"fixups": {lambda _app: "fixup"}, "set_as_current": False}
    with Celery(broker="memory://", backend="cache+memory://", **options) as app:
        app.task(work, name="work", time_limit=60, shared=False)
        yield app


def test_celery_lists_its_apps_and_their_fixups(app):
    assert app in _state._get_active_apps()
    assert app._fixups == ["fixup"]


def test_celery_exec_options_have_the_time_limit_of_a_task(app):
    assert app.tasks["work"]._get_exec_options()["time_limit"] == 60


def test_celery_describes_arguments_with_saferepr_of_amqp(app, monkeypatch):
    monkeypatch.setattr(amqp, "saferepr", lambda *_args, **_options: "hidden")
    assert app.amqp.as_task_v2("1", "work", args=("secret",)).headers["argsrepr"] == "hidden"


def test_celery_announce_revoked_stores_the_state_and_sends_the_signal(app, request):
    sent, seen = app.amqp.as_task_v2("revoked", "work"), []
    message = Mock(headers=sent.headers, payload=sent.body, delivery_info={}, properties={})
    revoked = Request(message, app=app, task=app.tasks["work"])

    def note(**details):
        seen.append((details["request"].id, details["expired"]))

    signals.task_revoked.connect(note)
    request.addfinalizer(lambda: signals.task_revoked.disconnect(note))
    revoked._announce_revoked("expired", False, None, True)  # noqa: FBT003 - Celery's signature
    assert seen == [(revoked._context.id, True)]
    assert app.AsyncResult("revoked").state == "REVOKED"


def test_celery_result_takes_the_meta_of_a_backend_as_its_cache(app):
    result = app.AsyncResult("cached")
    result._maybe_set_cache(app.backend._get_result_meta(7, "SUCCESS", None, None))
    assert (result.state, result.result) == ("SUCCESS", 7)


def test_celery_backend_calls_the_methods_that_we_override(app):
    backend = app.backend
    backend._store_result, backend._call_task_errbacks = Mock(), Mock()
    backend.mark_as_failure("1", ValueError(), request=Mock(chord=None, chain=[], errbacks=[{}]))
    assert (backend._store_result.call_count, backend._call_task_errbacks.call_count) == (1, 1)


def test_celery_gives_a_plain_list_only_for_a_group_that_is_not_lazy(app):
    signature = app.tasks["work"].s()
    headers = group([signature], app=app), group((signature for _ in range(2)), app=app)
    kinds = [type(header._freeze_group_tasks()[1]) for header in headers]
    assert [kind in {list, tuple} for kind in kinds] == [True, False]


@pytest.mark.parametrize(
    ("public", "private"),
    [("queue_declare", "_size"), ("queue_purge", "_purge"), ("basic_get", "_get")],
)
def test_kombu_channel_calls_the_methods_that_we_override(public, private):
    with Connection("memory://") as broker:
        channel = broker.channel()
        setattr(channel, private, lambda *_args, **_options: 1 / 0)
        with pytest.raises(ZeroDivisionError):
            getattr(channel, public)("queue")


def test_kombu_lookup_finds_the_queues_of_a_routing_key():
    with Connection("memory://") as broker:
        channel = broker.channel()
        channel.exchange_declare("orders")
        channel.queue_bind("slow", "orders", "key")
        assert list(channel._lookup("orders", "key")) == ["slow"]


def test_kombu_queue_delete_calls_delete():
    with Connection("memory://") as broker:
        channel = broker.channel()
        channel.exchange_declare("bills")
        channel.queue_bind("unpaid", "bills", "key")
        channel._delete = Mock()
        channel.queue_delete("unpaid")
        assert channel._delete.call_args.args[0] == "unpaid"
