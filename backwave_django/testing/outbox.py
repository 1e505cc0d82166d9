"""Takes the mail of a rolled-back run out of the test's outbox, if the project queues its mail.

In production, such a message is a job, which is rolled back with the transaction that enqueued it.
But Django's test runner replaces the project's backend with one that fills ``mail.outbox`` at once.
"""

import sys
from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from unittest import mock

from django.core import mail
from django.core.mail.backends.locmem import EmailBackend
from django.db import connections
from django.test import utils
from django.utils.module_loading import import_string

from backwave_django.conf import get_config


@contextmanager
def collect_queued_mail() -> Iterator[list[mail.EmailMessage]]:
    """Collect the outbox's new messages that production would enqueue in the open transaction."""
    queued: list[mail.EmailMessage] = []
    using = get_config().database
    job_connection = connections[using]
    original = EmailBackend.send_messages

    def send_and_collect(self: EmailBackend, messages: Sequence[mail.EmailMessage]) -> object:
        earlier_count = len(mail.outbox)
        result = original(self, messages)
        # Another thread has its own connection, and so is outside the transaction.
        if connections[using] is job_connection and _would_enqueue(self):
            queued.extend(mail.outbox[earlier_count:])
        return result

    with mock.patch.object(EmailBackend, "send_messages", send_and_collect):
        yield queued


def remove_from_outbox(messages: Sequence[mail.EmailMessage]) -> None:
    """Remove messages from the outbox in place, because a test may hold on to the list."""
    if messages:
        mail.outbox[:] = [message for message in mail.outbox if message not in messages]


def _would_enqueue(substitute: EmailBackend) -> bool:
    """Return whether the backend that the test runner has replaced would enqueue mail now.

    A job may bypass the queue with ``get_connection(backend)``. If a test replaces that backend
    with the in-memory one too, its mail counts as queued, and the harness misses the duplicate.
    """
    replaced = getattr(getattr(utils, "_TestState", None), "saved_data", None)
    if mailers := getattr(replaced, "mailers", None):
        path = mailers.get(getattr(substitute, "alias", None), {}).get("BACKEND", "")
    else:
        path = getattr(replaced, "email_backend", "")
    try:
        backend_class = import_string(path)
    except Exception:  # Only production may have the packages and the settings that it needs.
        return False
    # Importing our backend would declare its job type in a project that does not use it.
    ours = sys.modules.get("backwave_django.mail.backend")
    if ours is None or not isinstance(backend_class, type):
        return False
    return issubclass(backend_class, ours.EmailBackend) and not ours.must_send_directly()
