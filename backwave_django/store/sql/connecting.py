"""Connections of pumps, opened by Django's own ``connect()``.

So the project's database engine and its receivers of ``connection_created`` set them up like any
other: with a fresh token, a role or a ``search_path``.
"""

from collections.abc import Callable, Mapping
from functools import cache
from typing import Any

from django.core.exceptions import ImproperlyConfigured
from django.db import connections
from django.db.utils import load_backend

from backwave_django.logs import SafeLogger
from backwave_django.store.sql.faults import database_errors

logger = SafeLogger("backwave.store")


def connect_as_django(
    using: str, options: Mapping[str, Any], *, on_open: Callable[[Any], object] | None = None
) -> Any:
    """Open a raw autocommit connection with Django's own setup, outside of Django's pool.

    ``options`` override the project's ``OPTIONS``. ``on_open`` gets the connection before Django
    sends anything. Raises database errors and ``ImproperlyConfigured``.
    """
    original = connections[using]
    options = {**original.settings_dict["OPTIONS"], **options}
    options.pop("pool", None)
    settings = {**original.settings_dict, "OPTIONS": options, "AUTOCOMMIT": True}
    wrapper = load_backend(settings["ENGINE"]).DatabaseWrapper(settings, using)
    get_new_connection = wrapper.get_new_connection

    def open_connection(parameters: Mapping[str, Any]) -> Any:
        raw = get_new_connection(parameters)
        if on_open is not None:
            on_open(raw)
        return raw

    wrapper.get_new_connection = open_connection
    # Many receivers use django.db.connection, and not the connection that they are given.
    connections[using] = wrapper
    try:
        wrapper.connect()
        wrapper.cursor().close()  # some engines choose the schema only now
    except BaseException as error:
        if wrapper.connection is not None:
            wrapper.connection.close()
        expected_errors = (*database_errors(), ImproperlyConfigured)
        if isinstance(error, expected_errors) or not isinstance(error, Exception):
            raise
        # A service that issues tokens may be down for a while, like the database itself.
        raise wrapper.Database.OperationalError(f"could not connect: {error!r}") from error
    else:
        return wrapper.connection
    finally:
        wrapper.connection = None
        connections[using] = original


def is_overridden_by_engine(wrapper: object, method: str) -> bool:
    """Return whether a third-party engine overrides a method of Django's connection object."""
    defining_classes = (cls for cls in type(wrapper).__mro__ if method in vars(cls))
    return not all(cls.__module__.startswith("django.") for cls in defining_classes)


@cache
def warn_once_of_library_api_change(interface: str, consequence: str) -> None:
    """Log, once for each process, that a library has changed a private interface."""
    logger.warning("%s has changed, so %s; upgrade Backwave", interface, consequence)
