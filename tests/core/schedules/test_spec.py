"""What a stored schedule must contain before a job is made of it."""

from typing import Any

import pytest

from backwave_django.core.errors import InvalidOption
from backwave_django.core.schedules.rules import ScheduleRule
from backwave_django.core.schedules.schedule import ScheduleSpec
from backwave_django.core.schedules.transitions import apply_runtime_save
from tests.support.builders import T0, schedule_row, schedule_spec


@pytest.mark.parametrize("name", ["payload_version", "priority"])
def test_text_where_a_number_belongs_is_refused(name):
    wrong: dict[str, Any] = {name: "high"}
    spec = ScheduleSpec(
        name="a", rule=ScheduleRule(), wire_name="a.b", queue="q", payload="{}", **wrong
    )
    with pytest.raises(InvalidOption, match=name):
        spec.check()


@pytest.mark.parametrize(
    ("tags", "expected"),
    [
        ('{"a": 1}', ('{"a": 1}', "")),
        ('{"a": "ü", "backwave.follows": "queue"}', ('{"a":"ü"}', "queue")),
    ],
)
def test_jobs_do_not_get_the_tag_that_names_the_followed_options(tags, expected):
    spec = ScheduleSpec(
        name="a", rule=ScheduleRule(), wire_name="a.b", queue="q", payload="{}", tags=tags
    )
    assert spec.split_tags_and_followed_options() == expected


def test_save_that_inherits_another_owner_changes_nothing():
    row = schedule_row(job_owner="acme", owner="saved")
    spec = schedule_spec(job_owner="globex")
    saved, answer = apply_runtime_save(
        row, spec, owner="saved", is_job_owner_inherited=True, now=T0
    )
    assert (saved, answer.result) == (None, "conflict")
