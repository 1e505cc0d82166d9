"""The checks of the database server, for processes that run no management command."""

from typing import Final

from django.core.checks import run_checks

from backwave_django.logs import SafeLogger

#: The tag of the checks that query the server. Django skips these unless a command asks for them.
SERVER_CHECK_TAG: Final = "backwave_server"

logger = SafeLogger("backwave.pump")


def warn_of_server_settings(*, using: str) -> None:
    """Log what the checks of the database server report, as ``runpumps`` prints it."""
    for message in run_checks(tags=[SERVER_CHECK_TAG], databases=[using]):
        if not message.is_silenced():
            logger.warning("%s: %s %s", message.id, message.msg, message.hint)
