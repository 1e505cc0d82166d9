"""Fixtures that capture what the Sentry SDK sends, from this process or from subprocesses."""

import logging

import pytest
import sentry_sdk
from sentry_sdk.integrations.dedupe import DedupeIntegration
from sentry_sdk.integrations.logging import LoggingIntegration
from sentry_sdk.transport import Transport

from tests.release.processes.conftest import ledger, runner  # noqa: F401 - fixtures
from tests.release.processes.studio.project import studio  # noqa: F401 - a fixture
from tests.support.sentry.inbox import Inbox, fake_sentry_server


@pytest.fixture
def inbox():
    return Inbox()


@pytest.fixture
def init_sentry(inbox):
    """``sentry_sdk.init`` with a transport that fills ``inbox``.

    Logged errors become events, as in version 2 of the SDK.
    """

    class Local(Transport):
        def capture_envelope(self, envelope):
            inbox.add(envelope)

    def init_sentry(*, event_level=logging.ERROR, **options):
        sentry_sdk.get_client().close()  # Its threads would outlive the test.
        sentry_sdk.init(
            "http://key@127.0.0.1/1",
            **{"transport": Local, "release": "1", "enable_backpressure_handling": False} | options,
            default_integrations=False,  # They would patch Django for the tests that follow.
            integrations=[DedupeIntegration(), LoggingIntegration(event_level=event_level)],
        )

    with sentry_sdk.isolation_scope():
        yield init_sentry
        sentry_sdk.get_client().close()
    sentry_sdk.get_global_scope().set_client(None)


@pytest.fixture
def dsn(inbox):
    """The DSN of a local server that fills ``inbox``."""
    with fake_sentry_server(inbox) as dsn:
        yield dsn
