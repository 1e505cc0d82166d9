"""Tests of each guarantee of the storage contract, run against every store.

Every store must be listed in ``conftest.py``. A test takes the ``store`` fixture and ``observe``,
which returns the whole visible state of any store in the same shape.
"""
