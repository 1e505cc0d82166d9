"""Recognises the transactions in which Django's ``TestCase`` wraps a test. They never commit."""

lazy from django.db.backends.base.base import BaseDatabaseWrapper


def is_only_in_testcase_transaction(connection: BaseDatabaseWrapper) -> bool:
    """Return whether the only open transactions are those of a ``TestCase``."""
    blocks = connection.atomic_blocks
    return bool(blocks) and all(getattr(block, "_from_testcase", False) for block in blocks)
