"""A claim shortens Python's switch interval only while it holds limit keys."""

import sys

from backwave_django.store.claim.tables import SqlClaimTables
from tests.support.builders import T0, claim_request


def test_interval_is_short_from_the_first_lock_until_the_commit(open_store):
    usual, tables = sys.getswitchinterval(), SqlClaimTables(open_store(), claim_request(), now=T0)
    with tables.lock_scope():
        assert sys.getswitchinterval() == usual
        assert tables.lock(["a"], wait_for="a") | tables.lock(["b"]) == {"a", "b"}
        assert sys.getswitchinterval() < usual
    assert sys.getswitchinterval() == usual
