"""The database narrows a search down, and must not change its result."""

from dataclasses import dataclass
from datetime import UTC, datetime, timedelta
from decimal import Decimal
from uuid import UUID

import pytest

import backwave_django as backwave
from backwave_django.jobs.payload.codec import encode, encode_call
from backwave_django.jobs.payload.extended_types import Secret
from backwave_django.models import Job
from backwave_django.monitor.jobs.search import SearchFilter
from tests.support.factories import JobFactory

pytestmark = [pytest.mark.slow, pytest.mark.django_db]


@dataclass
class Parcel:
    code: str


KEY = UUID("6f1c2b91-1d7a-4c55-9a3b-0e8d7c6b5a41")
TEXTS = [
    *("order-17", "ORDER-17", "order-170", "order-170 order-17", "INV-0017", "kwargs", "args"),
    *("Müller-17", "Mu\u0308ller", "ИВАН", "订单17", "🙂", "a_b", "axb", "5%", "$5", "C:\\dir7"),
    *('say "hi"', "one\nline2", "ann@example.com", "ann%40example.com", "n" + "1" * 60, KEY.hex),
]
TYPED = [17, 1.5, 1e16, 2**70, True, KEY, Decimal("17.50"), timedelta(days=17), b"order-17"]
TYPED += [datetime(2027, 3, 1, 14, 30, tzinfo=UTC)]
MASKED = [
    *({name: "hunter2"} for name in ("PassWord", "apiKey", "IBAN", "contraseña")),
    *("https://ann:hunter2@example.com", "https://example.com/?%74oken=hunter2", Secret("hunter2")),
]
LONG = [f"{'x' * length} order-17" for length in (450, 600, 4_100)]
TERMS = [
    *map(str, [*TEXTS, *TYPED]),
    *("MÜLLER", "иван", "to=order-17", 'to="order-1…', "6f1c2b91", "to 17", "hunter2", "arg", ":"),
]


def search_for(text):
    return SearchFilter(text=text, message="", named=None)


def create_jobs(values):
    return [
        JobFactory.create(**columns)
        for value in values
        for columns in (
            {"payload": encode_call((), {"to": value})},
            {"output": encode(value, where="output")},
        )
    ]


@pytest.fixture(autouse=True)
def masks(settings):
    settings.BACKWAVE = {**settings.BACKWAVE, "MASKS": {"HIDE": ["iban", "contraseña"]}}


def test_search_finds_the_same_as_python_alone():
    @backwave.job("search.ship")
    def ship(parcel: Parcel):
        pass

    jobs = create_jobs([*TEXTS, *TYPED, {"args": [], "kwargs": "order-17"}, *MASKED, *LONG])
    jobs.append(Job.objects.get(pk=ship.enqueue(Parcel("order-17")).id))
    for term in TERMS:
        search, exact = search_for(term), search_for(term)
        found = set(filter(search.accepts, search.prefilter_in_sql(Job.objects.all())))
        expected = {
            job
            for job in jobs
            if exact.matches_values(job.wire_name, job.payload, output=job.output)
        }
        assert (found, search.skipped) == (expected, exact.skipped), term


@pytest.mark.parametrize("guess", ["hunter2", "hunter3", "jäger"])
def test_jobs_with_secrets_are_read_whatever_the_guess(guess):
    jobs, search = create_jobs(MASKED), search_for(guess)
    candidates = search.prefilter_in_sql(Job.objects.all())
    assert set(candidates) == set(jobs)
    assert not any(map(search.accepts, candidates))


def test_jobs_with_a_longer_number_are_not_read():
    jobs = create_jobs(["order-17"])
    create_jobs(["order-170"])
    assert set(search_for("order-17").prefilter_in_sql(Job.objects.all())) == set(jobs)
