"""A user's tests that load the migrated data again. Django cannot mix them with flushed ones."""

from django.test import TransactionTestCase
from notes.tests import RunsJobs


class Serialized(RunsJobs, TransactionTestCase):
    serialized_rollback = True
