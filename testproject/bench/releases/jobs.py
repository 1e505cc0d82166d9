"""The job types with secrets. Only the comparison installs them, so no other workload pays."""

import logging

import backwave_django as backwave
from testproject.bench import bodies
from testproject.bench.ledger import END, START


@backwave.job("bench.notify", queue="bench", retry=backwave.Retry(max_attempts=1))
def notify(number: int, device_tokens: list[str]) -> list[dict[str, str]]:
    """Return a row for each token. Every fourth job fails instead, in one of five ways."""
    if number % 4 == 0:
        error = (ValueError, KeyError, OSError, RuntimeError, LookupError)[number % 5]
        raise error(f"the service has refused {device_tokens[0]}")
    return [{"id": f"message-{index}"} for index, _token in enumerate(device_tokens)]


@backwave.job("bench.log_each", queue="bench", secret=["codes"])
def log_each(codes: list[str]) -> None:
    """Log a line for each item of a secret list."""
    bodies.ledger().write(START, 0)
    for index in range(len(codes)):
        logging.getLogger(__name__).warning("sent code %d of %d", index, len(codes))
    bodies.ledger().write(END, 0)
