"""The table is complete, and true in a harness."""

import re
from pathlib import Path

import pytest

import backwave_django as backwave
from backwave_django.jobs.declare.job_type import Declaration
from backwave_django.jobs.declare.options import OPTIONS, JobOptions
from backwave_django.jobs.enqueue.options import OptionValues
from backwave_django.testing import Harness
from tests.release.option_pairs.options import OPTION_CASES
from tests.release.option_pairs.ways import (
    EXPECTED_MARKS,
    WAYS,
    WAYS_BY_MODULE,
    documented_marks_for_stored_jobs,
    run_all_options,
)
from tests.support.variants import long_except


def test_each_option_has_a_row():
    per_job = {f"options.{name}" for name in OptionValues.__annotations__}
    assert OPTION_CASES.keys() == EXPECTED_MARKS.keys()
    assert OPTION_CASES.keys() >= {*OPTIONS, *per_job}
    assert documented_marks_for_stored_jobs().keys() == OPTIONS.keys()


def test_each_option_has_a_type_and_a_field():
    in_unique = {"if_duplicate", "debounce", "max_wait"}
    assert JobOptions.__annotations__.keys() == OPTIONS.keys()
    assert {*Declaration.__struct_fields__, *in_unique} == {"wire_name", *OPTIONS}


def test_each_module_that_starts_jobs_has_a_way():
    package = Path(backwave.__file__).parent
    starts = re.compile(r"(return NewJob|= NewJob|\.new_job|\.new_step|\.reschedule)\(")
    found = [path for path in package.rglob("*.py") if starts.search(path.read_text())]
    assert {str(path.relative_to(package)) for path in found} == WAYS_BY_MODULE.keys()
    assert {way for ways in WAYS_BY_MODULE.values() for way in ways.split()} == set(WAYS)


@pytest.mark.django_db
@pytest.mark.parametrize(
    "way",
    long_except([*WAYS, "stored", "without"], "decorator", "enqueue", "bulk", "saved", "without"),
)
def test_each_option_works_or_is_refused(way, admin_client):
    with Harness(raises=False) as harness:
        marks, expected = run_all_options(
            way,
            client=admin_client,
            run=lambda _is_done: harness.advance(seconds=1),
            pass_time=lambda: harness.advance(seconds=1),
            has_pump=False,
        )
    assert marks == expected
