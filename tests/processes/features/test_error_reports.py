"""What Sentry receives from pumps whose settings are those of the guide."""

import gzip
import threading
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from typing import Any

import pytest
from sentry_sdk.envelope import Envelope

from tests.docs.pages import Guide
from tests.processes import jobs
from tests.processes.processes import ROOT

GUIDE = Guide("operate/monitor.md")


@pytest.fixture
def sentry():
    """The address of a server, and the events that it has received."""
    events: list[Any] = []

    class Receiver(BaseHTTPRequestHandler):
        def do_POST(self):
            body = self.rfile.read(int(self.headers["Content-Length"]))
            event = Envelope.deserialize(gzip.decompress(body)).get_event()
            events.extend([event] if event else [])
            self.send_response(200)
            self.end_headers()

        def log_message(self, *_):
            """Log nothing."""

    with ThreadingHTTPServer(("127.0.0.1", 0), Receiver) as server:
        threading.Thread(target=server.serve_forever, daemon=True).start()
        yield f"http://key@127.0.0.1:{server.server_port}/1", events
        server.shutdown()


def cause(event):
    """Return what Sentry groups an event by."""
    if "exception" not in event:
        return event["fingerprint"]
    (error,) = event["exception"]["values"]
    return [error["type"], *(frame["function"] for frame in error["stacktrace"]["frames"])]


@pytest.mark.long
def test_sentry_gets_each_failure_once_with_its_job(field, ledger, sentry, tmp_path):
    address, events = sentry
    snippet = GUIDE.block("sentry_sdk.init")
    settings = f"from tests.processes.app.settings import *\n\n{snippet}"
    (tmp_path / "watched.py").write_text(settings)
    environ = {
        "DJANGO_SETTINGS_MODULE": "watched",
        "FIELD_APPS": "tests.processes",
        "PYTHONPATH": f"{ROOT}:{tmp_path}",
        "SENTRY_DSN": address,
    }
    process = field.runpumps(environ=environ, POOL_SIZE=1)
    one, two = jobs.charge.enqueue(1), jobs.charge.enqueue(2)
    apart, fatal, late = (job.enqueue() for job in (jobs.apart, jobs.fatal, jobs.late))
    field.until(lambda: len(events) >= 7)
    process.terminate()
    assert process.wait() == 0

    found = {(each["tags"]["job_id"], each["tags"]["attempt"]): each for each in events}
    assert {key: event["level"] for key, event in found.items()} == {
        (str(one.id), 1): "warning",
        (str(one.id), 2): "error",
        (str(two.id), 1): "warning",
        (str(two.id), 2): "error",
        (str(apart.id), 1): "error",
        (str(fatal.id), 1): "error",
        (str(late.id), 1): "error",
    }
    assert len(events) == len(found)
    causes = {each["tags"]["job_type"]: cause(each) for each in events}
    assert all(cause(each) == causes[each["tags"]["job_type"]] for each in events)
    assert causes["watched.charge"][0] == "ConnectionError"
    assert "killed its process" in causes["watched.fatal"][0]
    assert "exceeded its timeout" in causes["watched.late"][0]
    # What a job function sets is not seen in events of the next job on the same thread.
    for handle, other in [(one, "2"), (two, "1")]:
        text = str(found[str(handle.id), 2])
        assert f"order-{other}" not in text
        assert f"about order {other}" not in text
