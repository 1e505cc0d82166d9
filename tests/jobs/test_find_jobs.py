"""Pages, histories and unique keys in ``find_jobs``."""

from enum import Enum

import pytest
from django.core.management import call_command
from django.db import connection
from django.test.utils import CaptureQueriesContext
from django.urls import reverse

import backwave_django as backwave
from backwave_django.models import Job, OperatorAction
from backwave_django.testing import Harness
from tests.support.tables import analyze


@pytest.fixture
def harness(db):
    with Harness(raises=False) as opened:
        yield opened


@pytest.fixture
def send(harness):
    @backwave.job("finding.send")
    def send(what, ctx=backwave.context()):
        if what == "waits":
            ctx.wait_for("answer", timeout=60)
        assert what != "fails"

    return send


@pytest.mark.parametrize("newest_first", [False, True])
@pytest.mark.parametrize(
    "conditions",
    [
        {"about": "ada"},
        {"tag": "to=ada"},
        {"about": "ada", "search": "hello", "type": "finding.send"},
    ],
)
def test_pages_are_in_order_even_after_a_deleted_job(send, harness, conditions, newest_first):
    to_ada = send.options(about="ada", tags={"to": "ada"})
    jobs = [to_ada.options(delay=60 * (n % 2)).enqueue("hello") for n in range(5)]
    send.enqueue("hello")
    harness.run_until_idle()
    jobs.sort(key=lambda job: job.id, reverse=newest_first)
    options = {"limit": 3, "newest_first": newest_first, **conditions}
    assert backwave.find_jobs(**options) == jobs[:3]
    history = jobs[2].history()
    assert jobs[2].delete(actor="maria").result == "done"
    for after in (jobs[2], str(jobs[2].id), history):
        assert backwave.find_jobs(after=after, **options) == jobs[3:]


def test_histories_take_the_same_queries_for_any_number_of_jobs(send, harness):
    jobs = send.enqueue_many([("hello",), ("fails",), ("waits",)] * 4)
    harness.run_until_idle()
    counts = set()
    for limit in (3, 12):
        with CaptureQueriesContext(connection) as queries:
            histories = backwave.find_jobs(limit=limit, with_history=True)
        counts.add(len(queries))
    assert len(counts) == 1
    assert histories == [job.history() for job in jobs]
    assert [each.record.waiting_for for each in histories] == [(), (), ("answer",)] * 4


@pytest.mark.slow
def test_page_of_a_subject_is_read_from_its_index(send, request):
    send.options(about="ada").enqueue_many([("hello",)] * 30)
    *_, last = send.options(about="bob").enqueue_many([("hello",)] * 1500)
    if connection.vendor == "postgresql":
        analyze(request)
    with CaptureQueriesContext(connection) as queries:
        backwave.find_jobs(
            about="ada", type=send, state="scheduled", limit=1, newest_first=True, after=last
        )
    with connection.cursor() as cursor:
        cursor.execute(f"{connection.ops.explain_query_prefix()} {queries[-1]['sql']}")
        assert "backwave_job_about" in str(cursor.fetchall())


@pytest.mark.parametrize(
    "option", [{"limit": 0}, {"limit": True}, {"after": "x"}, {"newest_first": 2}, {"offset": 25}]
)
def test_invalid_page_is_refused(db, option):
    with pytest.raises(backwave.InvalidOption, match=f"^{next(iter(option))}="):
        backwave.find_jobs(about="ada", **option)


def test_unique_key_selects_a_job_in_code_the_admin_and_commands(send, admin_client):
    wanted, other = (
        send.options(unique=key, if_duplicate="allow_after_failure").enqueue("")
        for key in ("remind:4", "remind:42")
    )
    assert backwave.find_jobs(unique_key=" remind:4") == [wanted]
    page = admin_client.get(reverse("admin:backwave_job_changelist"), {"unique_key": "remind:4"})
    assert [job.pk for job in page.context["cl"].result_list] == [wanted.id]
    call_command("backwave_cancel", "--unique-key", "remind:4")
    assert (wanted.refresh().state, other.refresh().state) == ("cancelled", "scheduled")
    assert "remind" not in str(list(OperatorAction.objects.values()))


def test_wrong_guess_names_the_right_option(send, harness):
    for option, hint in (
        ({"before": send.enqueue("")}, "after="),
        ({"after": harness.now}, "since="),
        ({"page_size": 25}, "limit="),
        ({"history": True}, "with_history="),
    ):
        with pytest.raises(backwave.InvalidOption, match=hint):
            backwave.find_jobs(about="ada", **option)


def test_actions_take_the_histories_of_a_page(send):
    job = send.enqueue("")
    backwave.operations.cancel(backwave.find_jobs(limit=1, with_history=True), actor="maria")
    assert job.refresh().state == "cancelled"


Plan = Enum("Plan", {"FREE": "free"}, type=str)


@pytest.mark.parametrize("about", ["plan", lambda plan: plan])
def test_job_about_an_enum_member_is_found_by_its_value(db, about):
    @backwave.job("find.upgrade", about=about)
    def upgrade(plan: Plan): ...

    handle = upgrade.enqueue(Plan.FREE)
    assert backwave.find_jobs(about="free") == backwave.find_jobs(about=Plan.FREE) == [handle]


def test_dictionary_of_tags_is_refused_with_the_right_spelling():
    with pytest.raises(backwave.InvalidOption, match='tag="customer=1"'):
        backwave.find_jobs(tags={"customer": 1})


def test_enum_member_as_a_unique_key_says_how_to_find_it(send, caplog):
    handle = send.options(unique=Plan.FREE, if_duplicate="allow_after_failure").enqueue("")
    assert "find_jobs(unique_key=Plan.FREE)" in caplog.text
    assert backwave.find_jobs(unique_key=Plan.FREE) == [handle]
    assert backwave.find_jobs(unique_key="Plan.FREE") == [handle]


@pytest.mark.parametrize(
    ("before", "after", "condition"),
    [
        ("leased", "scheduled", {"tag": "to=ada"}),
        ("scheduled", "awaiting", {"tag": "to=ada"}),
        ("leased", "scheduled", {"queue": "default"}),
        ("leased", "scheduled", {"since": "1h"}),
    ],
)
def test_job_that_changes_state_during_the_lookup_is_found(send, before, after, condition):
    handle = send.options(tags={"to": "ada"}).enqueue("hello")
    Job.objects.update(state=before)

    def move_before_its_state_is_read(execute, sql, params, *rest):
        if sql.startswith("SELECT") and before in f"{sql.partition('WHERE')[2]} {params}":
            Job.objects.update(state=after)
        return execute(sql, params, *rest)

    with connection.execute_wrapper(move_before_its_state_is_read):
        assert [each.id for each in backwave.find_jobs(**condition)] == [handle.id]


@pytest.mark.parametrize("condition", [{"tag": "to=ada"}, {"search": "hello"}, {"since": "1h"}])
def test_jobs_of_all_states_are_read_once_in_the_order_for_actions(send, harness, condition):
    tagged = send.options(tags={"to": "ada"})
    ended_last, ended_first = (tagged.options(delay=each).enqueue("hello") for each in (2, 1))
    harness.advance(seconds=3)
    late, early = (tagged.options(delay=each).enqueue("hello") for each in (90, 60))
    child = tagged.options(after=late).enqueue("hello")
    grandchild = tagged.options(after=child).enqueue("hello")
    with CaptureQueriesContext(connection) as queries:
        found = backwave.find_jobs(**condition)
    assert found == [grandchild, child, early, late, ended_first, ended_last]
    assert sum("backwave_job" in each["sql"] for each in queries) == 1
