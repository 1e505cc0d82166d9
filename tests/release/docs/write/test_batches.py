from types import SimpleNamespace
from unittest.mock import Mock, call

import pytest
from django.db import connection, models

import backwave_django as backwave
from backwave_django.testing import Harness
from tests.release.docs.pages import Guide

GUIDE = Guide("write/batches.md")


@pytest.fixture
def jobs(project):
    project.module("catalog", search=Mock(), push=Mock())
    project.run(GUIDE.block("def index"))
    return project.run(GUIDE.block("def notify"))


def test_each_shop_gets_one_request_and_only_the_rejected_product_fails(jobs, db):
    jobs.search.bulk_index.side_effect = lambda shop, _ids: SimpleNamespace(
        rejected={2: "too long"} if shop == 7 else {}
    )
    with Harness(raises=False) as harness:
        for pk, shop_id in [(1, 7), (2, 7), (3, 8), (4, 7)]:
            jobs.save_product(Mock(pk=pk, shop_id=shop_id))
        assert harness.run_until_idle() == 2
    assert jobs.search.bulk_index.mock_calls == [call(7, [1, 2, 4]), call(8, [3])]
    (dead,) = backwave.find_jobs(state="dead_lettered")
    assert dead.history().attempts[0].failure.message == "too long"


def test_messages_of_all_customers_share_calls_within_the_rate(jobs, harness):
    for customer in range(14):
        with backwave.owned_by(f"customer:{customer}"):
            jobs.notify.enqueue(list(range(250)), "Sale!")
            jobs.notify.enqueue(list(range(250)), "Sale!")
    assert harness.advance(seconds=2) == 12
    assert {len(each.args[0]) for each in jobs.push.send.mock_calls} == {500}
    assert harness.advance(seconds=10) == 2


def test_views_count_once_although_a_worker_crashes(jobs, project, transactional_db):
    class Product(models.Model):
        views = models.IntegerField(default=0)

        class Meta:
            app_label = "batches_guide"

        def __str__(self):
            return str(self.views)

    project.module("catalog.models", Product=Product)
    count_views = project.run(GUIDE.block("def count_views")).count_views
    with connection.schema_editor() as editor:
        editor.create_model(Product)
    try:
        tea, cup = Product.objects.create(), Product.objects.create()
        with Harness() as harness:
            count_views.enqueue_many([([each.pk],) for each in (tea, cup, tea)])
            harness.crash_pump()
            assert harness.advance(minutes=5) == 1
        assert [each.views for each in Product.objects.order_by("pk")] == [2, 1]
    finally:
        with connection.schema_editor() as editor:
            editor.delete_model(Product)
