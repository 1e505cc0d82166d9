"""The functions of a project that used the Celery bridge and the old forms of ``Limit``."""

from dataclasses import dataclass


@dataclass
class Address:
    city: str


def describe(value, note=""):
    return f"{value!r} {note}"


def fail_once(task):
    if task.request.retries == 0:
        raise task.retry(exc=OSError("not yet"), countdown=60)
    return "second attempt"


def ship(address):
    return address.city


def call_api(tenant):
    return tenant
