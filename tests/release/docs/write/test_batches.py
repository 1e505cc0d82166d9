from types import SimpleNamespace
from unittest.mock import Mock

import pytest
from django.db import connection, models

import backwave_django as backwave
from backwave_django.models import Job
from backwave_django.testing import Harness
from tests.release.docs.pages import Guide

GUIDE = Guide("write/batches.md")


class Product(models.Model):
    title = models.TextField(default="")
    views = models.IntegerField(default=0)

    class Meta:
        app_label = "batches_guide"

    def __str__(self):
        return self.title


class UnknownDevice(Exception):
    pass


class TooManyRequests(Exception):
    retry_after = 30


@pytest.fixture
def jobs(project, transactional_db):
    push = Mock(UnknownDevice=UnknownDevice, TooManyRequests=TooManyRequests)
    project.module("catalog", search=Mock(), push=push)
    project.module("catalog.models", Product=Product)
    with connection.schema_editor() as editor:
        editor.create_model(Product)
    project.run(GUIDE.block("def count_views"))
    project.run(GUIDE.block("def notify"))
    project.run(GUIDE.block("def index"))
    yield project.run(GUIDE.block("def broadcast"))
    with connection.schema_editor() as editor:
        editor.delete_model(Product)


def test_views_count_once_although_a_worker_crashes(jobs):
    tea, cup = Product.objects.create(), Product.objects.create()
    with Harness() as harness:
        jobs.count_views.enqueue_many([([each.pk],) for each in (tea, cup, tea)])
        harness.crash_pump()
        assert harness.advance(minutes=5) == 1
    assert [each.views for each in Product.objects.order_by("pk")] == [2, 1]


def test_each_device_gets_one_message_although_every_21st_request_is_refused(jobs):
    sent = []

    def send(device_id, _text):
        if jobs.push.send.call_count % 21 == 0:
            raise TooManyRequests
        if device_id == 77:
            raise UnknownDevice("no device 77")
        sent.append(device_id)

    jobs.push.send.side_effect = send
    with Harness(raises=False) as harness:
        jobs.notify.enqueue_many([(ids, "Sale!") for ids in ([*range(150)], [150], [151])])
        harness.advance(hours=1)
    assert sent == [number for number in range(152) if number != 77]
    dead = backwave.JobHandle(Job.objects.get(state="dead_lettered").pk)
    assert dead.history().attempts[-1].failure.message == "no device 77"
    assert Job.objects.filter(state="succeeded", spent=0).count() == 2


def test_device_that_always_fails_holds_up_no_other_of_its_job(jobs):
    def send(device_id, _text):
        if device_id == 2:
            raise ConnectionResetError

    jobs.push.send.side_effect = send
    with Harness(raises=False) as harness:
        jobs.notify.enqueue([1, 2, 3], "Sale!")
        harness.advance(days=1)
    assert [each.args[0] for each in jobs.push.send.mock_calls if each.args[0] != 2] == [1, 3]


@pytest.mark.parametrize("is_deleted", [False, True])
def test_change_during_a_slow_call_waits_for_that_call(jobs, is_deleted):
    product = Product.objects.create(title="old")
    pk, titles, states = product.pk, {}, []

    def bulk_update(products, delete):
        if not states:
            if is_deleted:
                product.delete()
            else:
                Product.objects.update(title="new")
            states.append(jobs.index.enqueue([pk]).state)
        titles.update({each.pk: each.title for each in products})
        for each in delete:
            del titles[each]
        return SimpleNamespace(rejected={})

    jobs.search.bulk_update.side_effect = bulk_update
    with Harness() as harness:
        jobs.index.enqueue([pk])
        assert harness.advance(minutes=1) == 2
    assert states == ["awaiting"]
    assert titles == ({} if is_deleted else {pk: "new"})


def test_products_share_a_request_and_only_the_rejected_one_fails(jobs):
    jobs.search.bulk_update.return_value.rejected = {2: "too long"}
    with Harness(raises=False) as harness:
        for pk in (1, 2, 3, 1):
            jobs.index.enqueue([pk])
        assert harness.advance(minutes=1) == 1
        with pytest.raises(Exception, match="too many values"):
            jobs.index.enqueue([1, 2])
    dead = backwave.JobHandle(Job.objects.get(state="dead_lettered").pk)
    assert dead.history().attempts[0].failure.message == "too long"


def test_messages_of_all_customers_share_calls_within_the_rate(jobs):
    with Harness() as harness:
        for customer in range(14):
            with backwave.owned_by(f"customer:{customer}"):
                jobs.broadcast.enqueue(list(range(250)), "Sale!")
                jobs.broadcast.enqueue(list(range(250)), "Sale!")
        assert harness.advance(seconds=2) == 12
        assert {len(each.args[0]) for each in jobs.push.send_to_all.mock_calls} == {500}
        assert harness.advance(seconds=10) == 2
