"""The tests of MySQL and MariaDB use the store's fixtures."""

from tests.store.conftest import open_store, store

__all__ = ["open_store", "store"]
