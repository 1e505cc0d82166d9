"""The requests of the ``web`` workload, and the admin."""

import os

from django.contrib import admin
from django.db import transaction
from django.http import HttpRequest, HttpResponse
from django.urls import path

from testproject.bench.bodies import ROWS
from testproject.bench.contestants.catalogue import load
from testproject.bench.models import Row

CONTESTANT = load(os.environ["BENCH_CONTESTANT"])


def plain(request: HttpRequest, number: int) -> HttpResponse:  # noqa: ARG001 - a view's
    """Read and update one row."""
    with transaction.atomic():
        _count(number)
    return HttpResponse()


def enqueue(request: HttpRequest, number: int) -> HttpResponse:  # noqa: ARG001 - a view's
    """Do the same, and enqueue a job in the same transaction."""
    with transaction.atomic():
        _count(number)
        CONTESTANT.enqueue("noop", number)
    return HttpResponse()


def create(request: HttpRequest, number: int) -> HttpResponse:  # noqa: ARG001 - a view's
    """Do the same, and create a small row instead of a job."""
    with transaction.atomic():
        _count(number)
        Row.objects.create()
    return HttpResponse()


def _count(number: int) -> None:
    row = Row.objects.get(pk=number % ROWS + 1)
    row.n += 1
    row.save(update_fields=["n"])


urlpatterns = [
    *(path(f"{view.__name__}/<int:number>", view) for view in (plain, create, enqueue)),
    path("admin/", admin.site.urls),
]
