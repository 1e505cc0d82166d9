"""A real SMTP server, and a project that sends its mail there through jobs."""

import email
import email.policy
import socket

import django
import pytest
from aiosmtpd.controller import Controller

from tests.tasks.conftest import run  # noqa: F401 - a fixture

OURS = "backwave_django.mail.EmailBackend"
SMTP = "django.core.mail.backends.smtp.EmailBackend"
DROP = "drop"


class Server:
    """Answers with ``replies`` first, and then accepts. ``DROP`` closes the connection instead."""

    def __init__(self):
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
            if self.replies[0] == DROP:
                server.transport.abort()
            return self.replies.pop(0)
        self.accepted.append(message)
        self.recipients.append(envelope.rcpt_tos)
        return "250 OK"


def send_through_jobs(settings, backend, *, queue="mail", **options):
    if django.VERSION >= (6, 1):
        settings.MAILERS = {
            "default": {"BACKEND": OURS, "OPTIONS": {"using": "real", "queue": queue}},
            "real": {"BACKEND": backend, "OPTIONS": options},
        }
        return
    settings.EMAIL_BACKEND = OURS
    settings.BACKWAVE = {**settings.BACKWAVE, "MAIL": {"BACKEND": backend, "QUEUE": queue}}
    for name, value in options.items():
        setattr(settings, f"EMAIL_{name.upper()}", value)


@pytest.fixture
def smtp(settings):
    with socket.create_server(("127.0.0.1", 0)) as free:
        port = free.getsockname()[1]
    server = Server()
    server.controller = Controller(server, hostname="127.0.0.1", port=port, ready_timeout=60)
    server.controller.start()
    send_through_jobs(settings, SMTP, host="127.0.0.1", port=port)
    yield server
    server.controller.stop()
