"""A carried value that is no tenant, although the path of its module mentions tenants."""

from contextlib import contextmanager
from contextvars import ContextVar

_request_id = ContextVar("request_id", default=None)


def current():
    return _request_id.get()


@contextmanager
def applied(value):
    token = _request_id.set(value)
    try:
        yield
    finally:
        _request_id.reset(token)
