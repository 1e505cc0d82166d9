"""A local SMTP server, a fake mail provider, and settings that send mail through jobs."""

import email
import email.policy
import json
import socket
import threading
from contextlib import contextmanager
from http.server import BaseHTTPRequestHandler, HTTPServer

import pytest
from aiosmtpd.controller import Controller
from hypothesis import HealthCheck
from hypothesis import settings as hypothesis_settings

from backwave_django.testing import Harness
from tests.jobs.tasks.conftest import run  # noqa: F401 - a fixture
from tests.support.scale import IS_SCALED, SCALE

BACKWAVE_BACKEND = "backwave_django.mail.EmailBackend"
SMTP_BACKEND = "django.core.mail.backends.smtp.EmailBackend"
DROP_CONNECTION = "drop"


def example_budget(number):
    """Return Hypothesis settings for ``number`` examples.

    The examples are the same in each run, unless ``TEST_SCALE`` is set.
    """
    return hypothesis_settings(
        max_examples=number * SCALE,
        derandomize=not IS_SCALED,
        database=None,
        report_multiple_bugs=False,
        suppress_health_check=list(HealthCheck),
    )


class FakeSmtpServer:
    """An aiosmtpd handler that records mail.

    It responds with ``replies`` first, and then accepts each message. A reply of
    ``DROP_CONNECTION`` closes the connection instead.
    """

    def __init__(self):
        self.envelopes = []
        self.replies, self.offered, self.accepted, self.recipients = [], [], [], []

    async def handle_RCPT(self, _server, _session, envelope, address, _options):  # noqa: N802
        if address.startswith("unknown@"):
            return "550 no such user"
        if address.startswith("grey@"):
            return "451 try again later"
        envelope.rcpt_tos.append(address)
        return "250 OK"

    async def handle_DATA(self, server, _session, envelope):  # noqa: N802
        message = email.message_from_bytes(envelope.content, policy=email.policy.default)
        self.offered.append(message)
        if self.replies:
            if self.replies[0] == DROP_CONNECTION:
                server.transport.abort()
            return self.replies.pop(0)
        self.accepted.append(message)
        self.envelopes.append(envelope)
        self.recipients.append(envelope.rcpt_tos)
        return "250 OK"


def send_through_jobs(settings, backend, *, queue="mail", **options):
    settings.MAILERS = {
        "default": {"BACKEND": BACKWAVE_BACKEND, "OPTIONS": {"using": "real", "queue": queue}},
        "real": {"BACKEND": backend, "OPTIONS": options},
    }


@contextmanager
def running_smtp_server(server):
    with socket.create_server(("127.0.0.1", 0)) as probe_socket:
        server.port = probe_socket.getsockname()[1]
    server.controller = Controller(
        server, hostname="127.0.0.1", port=server.port, ready_timeout=60, server_hostname="test"
    )
    server.controller.start()
    try:
        yield server
    finally:
        server.controller.stop()


@pytest.fixture
def smtp(settings):
    with running_smtp_server(FakeSmtpServer()) as server:
        send_through_jobs(settings, SMTP_BACKEND, host="127.0.0.1", port=server.port)
        yield server


@pytest.fixture
def harness(db):
    with Harness(raises=False) as opened:
        yield opened


class FakeProviderHandler(BaseHTTPRequestHandler):
    """A fake HTTP API of Mailgun and Mandrill.

    For Mandrill, the recipient ``STATUS@status.test`` gets that status.
    """

    def do_POST(self):
        body = self.rfile.read(int(self.headers["Content-Length"]))
        boundary = self.headers.get_boundary("no boundary").encode()
        self.server.requests.append((self.path, body.replace(boundary, b"")))
        response = {"id": "1", "message": "Queued"}
        if self.path.endswith(".json"):
            addresses = [
                recipient["email"] for recipient in json.loads(body)["message"].get("to", ())
            ]
            response = [
                {
                    "email": recipient,
                    "status": recipient[:-12] if recipient.endswith("@status.test") else "sent",
                }
                for recipient in addresses
            ]
        self.send_response(self.server.statuses.pop(0) if self.server.statuses else 200)
        self.end_headers()
        self.wfile.write(json.dumps(response).encode())

    def log_message(self, *_values):
        """Print nothing."""


@pytest.fixture
def provider(request, settings, monkeypatch):
    monkeypatch.setenv("no_proxy", "127.0.0.1")
    name = getattr(request, "param", "mandrill")
    with HTTPServer(("127.0.0.1", 0), FakeProviderHandler) as server:
        server.requests, server.statuses = [], []
        thread = threading.Thread(target=server.serve_forever, args=(0.01,), daemon=True)
        thread.start()
        settings.ANYMAIL = {
            f"{name.upper()}_API_KEY": "key",
            f"{name.upper()}_API_URL": f"http://127.0.0.1:{server.server_port}/",
            "MAILGUN_SENDER_DOMAIN": "example.org",
            "IGNORE_UNSUPPORTED_FEATURES": True,
        }
        send_through_jobs(settings, f"anymail.backends.{name}.EmailBackend")
        yield server
        server.shutdown()
        thread.join()
