"""The transaction of a job on Django's connection."""

from collections.abc import Iterator
from contextlib import contextmanager

from django.db import transaction

from backwave_django.core.signals import Cancelled
from backwave_django.store.sql.faults import database_errors


@contextmanager
def atomic_preserving_exception(using: str, *, durable: bool) -> Iterator[None]:
    """Like ``atomic()``, but raise the block's own exception even if the rollback fails.

    After a failed rollback, Django connects again to restore autocommit. A connection error would
    then replace the block's exception, which decides whether the job is retried or given up.
    """
    raised: list[BaseException] = []
    # ``Cancelled`` is among them, because it is raised in a job that is stopped while it waits for
    # a connection.
    reconnect_errors: tuple[type[BaseException], ...] = (*database_errors(), Cancelled)
    try:
        with transaction.atomic(using=using, durable=durable):
            try:
                yield
            except BaseException as error:
                raised.append(error)
                raise
    except reconnect_errors as error:
        if not raised or error is raised[0]:
            raise
    if raised:
        raise raised[0]
