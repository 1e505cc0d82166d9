"""Past a limit, the refusal comes before the work. Below it, memory follows the input."""

import subprocess
import sys
import tracemalloc
from itertools import pairwise

import pytest

import backwave_django as backwave
from backwave_django.jobs.payload.codec import encode
from backwave_django.models import Dependency, Job
from backwave_django.monitor.redaction import MAX_CHARS, render_masked_values
from tests.support.jobs.workflow_jobs import work

pytestmark = pytest.mark.slow

MEGABYTE = 2**20
#: Written out, these values would need gigabytes or years. The system ends a process that tries.
CAPPED = """
import resource, tracemalloc
from backwave_django.core.errors import PayloadTooLarge
from backwave_django.jobs.payload.codec import encode_call, encode_output
from backwave_django.jobs.tags import encode_tags

resource.setrlimit(resource.RLIMIT_AS, (2**30, 2**30))
resource.setrlimit(resource.RLIMIT_CPU, (20, 20))
text, doubled, nested = "x" * 100_000, ["x" * 1000], []
for _ in range(100):
    doubled, nested = [doubled, doubled], [text * 9, nested]
many = dict.fromkeys(map(str, range(50_000)), text)
values = [[text] * 50_000, many, doubled, nested, text * 999, b"x" * 10**8, {text * 999: 1}]
calls = [lambda value=value: encode_call((), {"a": value}) for value in values]
calls += [lambda value=value: encode_output(value) for value in values]
calls += [lambda: encode_call(values[0], {}), lambda: encode_call((), many)]
tracemalloc.start()
for call in [*calls, lambda: encode_tags(many)]:
    try:
        call()
    except PayloadTooLarge:
        continue
    raise SystemExit("not refused")
print(tracemalloc.get_traced_memory()[1])
"""


@pytest.mark.platform("linux")
def test_too_large_a_value_is_refused_under_a_limit_on_memory_and_time():
    done = subprocess.run(
        [sys.executable, "-c", CAPPED], capture_output=True, text=True, check=False
    )
    assert done.returncode == 0, done.stderr
    assert int(done.stdout) < 5 * MEGABYTE


@pytest.mark.long
def test_the_page_of_a_deep_payload_writes_only_what_it_shows():
    value = [0] * 200_000
    for _ in range(195):
        value = [value]
    text = encode(value, where="value")
    tracemalloc.start()
    try:
        shown = render_masked_values(text)
        peak = tracemalloc.get_traced_memory()[1]
    finally:
        tracemalloc.stop()
    assert MAX_CHARS < len(shown) < MAX_CHARS + 100
    assert peak < 5 * MEGABYTE


@pytest.mark.django_db
def test_a_graph_may_be_nested_deeper_than_the_stack():
    graph, steps = backwave.chain(work.s("first")), sys.getrecursionlimit()
    for _ in range(steps):
        graph = backwave.parallel(graph).then(work.s("next"))
    assert repr(graph).startswith("chain(parallel(" * steps)
    assert graph.enqueue().counts == {"scheduled": 1, "awaiting": steps}
    ids = list(Job.objects.order_by("pk").values_list("pk", flat=True))
    edges = Dependency.objects.order_by("child_id").values_list("parent_id", "child_id")
    assert list(edges) == list(pairwise(ids))
