"""A process of the pool sends what it has buffered before it exits."""

import pytest

from tests.release.processes.studio.project import studio  # noqa: F401 - a fixture

# ruff: noqa: F811 - the fixture
pytestmark = pytest.mark.long

POOL = 'BACKWAVE["GROUPS"]["default"] |= {"POOL_TYPE": "processes", "POOL_SIZE": 1}'
OPENTELEMETRY = "import tests.release.processes.traced_settings"
SENTRY = """
import sentry_sdk

class SendsOnlyWhenFlushed(sentry_sdk.Transport):
    events = []

    def capture_envelope(self, envelope):
        if event := envelope.get_event():
            self.events.append(event)

    def flush(self, *_args, **_options):
        while self.events:
            print("sent", self.events.pop()["exception"]["values"][-1]["type"], flush=True)

sentry_sdk.init("http://key@127.0.0.1/1", transport=SendsOnlyWhenFlushed)
"""


@pytest.mark.parametrize("end", ["SIGTERM", "--drain", "--max-memory=300MB"])
def test_spans_and_errors_are_flushed_at_an_orderly_exit(studio, end):
    studio.configure(POOL, OPENTELEMETRY, SENTRY)
    studio.shell(
        "for _ in range(3): tasks.traced.delay(), jobs.charge.enqueue()\n"
        + ("tasks.grow.delay(300)" if "memory" in end else "")
    )
    log = studio.run_jobs(*[] if end == "SIGTERM" else [end])
    assert (log.count('"name": "in a task"'), log.count("sent ConnectionError")) == (3, 3)
    assert ("replacing it" in log) is ("memory" in end)
