import pytest

from backwave_django.core.celery_names import escape_task_name, readable_job_name, stored_job_name


@pytest.mark.parametrize("task", ["shop.add", "mail:send", "send mail", "größe/€", "v:1:send"])
def test_shown_name_leads_back_to_the_stored_one(task):
    stored, shown = escape_task_name(task), f"celery:{task}"
    assert readable_job_name(stored) == shown
    assert stored_job_name(shown, {stored}) == stored_job_name(stored, ()) == stored


@pytest.mark.parametrize("name", ["mail:3a:send", "celery:a:b", "celery:red:1b:", "celery:a:61:"])
def test_other_names_are_shown_as_they_are_stored(name):
    assert readable_job_name(name) == stored_job_name(name, {name}) == name
