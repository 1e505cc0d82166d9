"""Reads and changes what Python and Django keep per thread or per context."""

import decimal
from contextvars import ContextVar

from django import urls
from django.core.cache import cache
from django.db import connection
from django.templatetags.static import static
from django.utils import timezone, translation

REGION = ContextVar("region", default="none")


def read():
    return {
        "url": urls.reverse("orders"),
        "static": static("a.css"),
        "urlconf": urls.get_urlconf(),
        "language": translation.get_language(),
        "zone": timezone.get_current_timezone_name(),
        "cache": cache.make_key("a"),
        "database": connection.get_autocommit(),
        "price": str(decimal.Decimal("2.665").quantize(decimal.Decimal("0.01"))),
        "region": REGION.get(),
    }


def set_up():
    """Change all of it, as a receiver of ``worker_process_init`` might."""
    urls.set_script_prefix("/eu")
    urls.set_urlconf("tests.release.processes.studio.urls")
    translation.activate("fr")
    timezone.activate("Europe/Paris")
    decimal.getcontext().rounding = decimal.ROUND_HALF_UP
    REGION.set("eu")


def change_carelessly():
    """Change all of it, as a careless job might."""
    urls.set_script_prefix("/elsewhere")
    urls.set_urlconf("no.such.module")
    translation.activate("it")
    timezone.activate("Asia/Kathmandu")
    decimal.getcontext().prec = 1
    REGION.set("disturbed")
