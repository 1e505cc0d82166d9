"""Writes belong to a transaction that was begun by turning autocommit off."""

import pytest
from django.core.mail import EmailMessage
from django.db import transaction
from django.utils import timezone

import backwave_django as backwave
from backwave_django import operations
from backwave_django.mail import EmailBackend
from backwave_django.models import FailureGroup, Job, OperatorAction

pytestmark = pytest.mark.django_db(transaction=True)


@backwave.job("manual.charge")
def charge():
    pass


def acknowledge():
    operations.acknowledge_failure(str(FailureGroup.objects.get().pk), actor="ada")


WRITES = {
    "plain": charge.enqueue,
    "many": lambda: charge.enqueue_many([(), ()]),
    "unique": lambda: charge.options(unique="key", if_duplicate="allow_after_failure").enqueue(),
    "chain": lambda: backwave.chain(charge.s(), charge.s()).enqueue(),
    "mail": lambda: EmailBackend().send_messages([EmailMessage(to=["ada@example.com"])]),
    "pause": lambda: operations.pause_job_type(charge, actor="ada"),
    "acknowledge": acknowledge,
}


@pytest.mark.parametrize("write", WRITES.values(), ids=WRITES)
def test_first_write_is_rolled_back_or_committed_with_the_transaction(write):
    FailureGroup.objects.create(first_at=timezone.now(), last_at=timezone.now())
    transaction.set_autocommit(False)
    try:
        write()
        transaction.rollback()
        assert not Job.objects.exists()
        assert not OperatorAction.objects.exists()
        transaction.rollback()
        write()
        transaction.commit()
    finally:
        transaction.rollback()
        transaction.set_autocommit(True)
    assert Job.objects.exists() or OperatorAction.objects.exists()
