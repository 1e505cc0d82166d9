"""The guides' recipes for webhooks and batches lose nothing when a worker is killed."""

import pytest

from tests.support.recipes import RecipeProject, Server
from tests.support.waiting import until

pytestmark = pytest.mark.long

APPLY_POOL_TYPE = """
from tests.support.pool_types import apply_pool_type
apply_pool_type(BACKWAVE)
"""


@pytest.fixture
def server():
    with Server() as opened:
        yield opened


@pytest.fixture
def project(server, postgres_server, tmp_path):
    url = postgres_server.create_database(tmp_path.name)
    project = RecipeProject(tmp_path, database_url=url, server=server)
    with (tmp_path / "settings.py").open("a") as settings:
        settings.write(APPLY_POOL_TYPE)
    return project


def test_webhooks_arrive_in_order_through_an_error_and_a_kill(project, server):
    def received(path):
        return [each.body["data"]["n"] for each in server.requests if each.path == path]

    def answer(request):
        if received(request.path) != [0, 1]:
            return 204
        if request.path == "/hangs":
            server.closing.wait()
        return 503

    server.answer = answer
    project.shell(f"""
from webhooks.jobs import Endpoint, publish
for path in ("/hangs", "/fails"):
    Endpoint.objects.create(customer_id=1, url="{server.url}" + path)
for n in range(4):
    publish(1, dict(n=n))
""")
    with project.worker("webhooks"):
        until(lambda: len(server.requests) >= 4)
    with project.worker("webhooks"):
        until(lambda: 3 in received("/hangs") and 3 in received("/fails"), seconds=120)
    assert received("/hangs") == received("/fails") == [0, 1, 1, 2, 3]
    project.shell("""
from webhooks.log import delivery_log
from webhooks.models import Endpoint
interrupted = delivery_log(Endpoint.objects.get(pk=1))[2]
assert [kind for _, kind in interrupted["attempts"]] == ["lapsed", "succeeded"], interrupted
""")


def test_batch_that_a_kill_interrupts_is_sent_again(project, server):
    def answer(_request):
        if len(server.requests) == 1:
            server.closing.wait()
        return 204

    server.answer = answer
    project.shell("""
from catalog.jobs import index
index.enqueue_many([([product_id], 1) for product_id in range(150)])
""")
    with project.worker():
        until(lambda: len(server.requests) == 1)
    with project.worker():
        until(lambda: len(server.requests) == 2, seconds=120)
    assert [each.body for each in server.requests] == [list(range(150))] * 2
