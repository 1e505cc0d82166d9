"""A declaration applies, or is refused."""

import pytest

import backwave_django as backwave
from backwave_django.jobs.schedules import schedules
from backwave_django.testing import Harness


@pytest.fixture(autouse=True)
def _no_schedules(monkeypatch):
    monkeypatch.setattr(schedules, "_declared", [])


def make(name, **options):
    @backwave.job(name, **options)
    def sync(event=None):
        return name

    return sync


def test_each_job_type_of_a_factory_keeps_its_schedule():
    for name in ("sync.eu", "sync.us", "sync.us"):
        backwave.schedule(every=60)(make(name))
    assert [spec.name for spec in schedules.specs()] == ["sync.eu", "sync.us"]


@pytest.mark.django_db
def test_each_job_type_of_a_factory_observes():
    for name in ("watch.eu", "watch.us", "watch.us"):
        backwave.on_outcome("succeeded", jobs="sync.eu")(make(name))
    with Harness() as harness:
        make("sync.eu").enqueue()
        assert harness.run_until_idle() == 3


def test_job_types_of_a_factory_must_agree_on_a_limit():
    make("sync.eu", limit=backwave.Limit("factory", 1))
    with pytest.raises(backwave.InvalidDeclaration, match="use the same"):
        make("sync.us", limit=backwave.Limit("factory", 2))


def test_schedule_refuses_a_unique_key():
    with pytest.raises(backwave.InvalidOption, match="schedule a small job that enqueues this one"):
        backwave.schedule(every=60)(
            make("sync.eu", unique="sync", if_duplicate="allow_after_failure")
        )


def test_mistyped_option_names_the_right_one():
    with pytest.raises(TypeError, match="timout=3: is not an option; did you mean timeout"):
        make("sync.eu", timout=3)
    with pytest.raises(TypeError, match=r"pass retry=backwave.Retry\(max_attempts"):
        make("sync.eu", max_attempts=3)


@pytest.mark.django_db
@pytest.mark.parametrize(
    "typed",
    [
        *("paid=True", "paid=true", "2027=x", "007=False", "text=True"),
        # MariaDB 10.11 finds no key of JSON that begins with a hyphen.
        pytest.param("-1=False", marks=pytest.mark.database("sqlite", "postgresql")),
    ],
)
def test_tags_are_found_as_people_type_them(typed):
    tags = {"paid": True, "2027": "x", "007": False, "-1": False, "text": "True"}
    wanted = make("tagged", tags=tags).enqueue()
    make(
        "other", tags={"paid": False, "2027": "y", "007": True, "-1": True, "text": "False"}
    ).enqueue()
    assert backwave.find_jobs(tag=typed) == [wanted]
