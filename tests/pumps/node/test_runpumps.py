import threading
from datetime import timedelta

import pytest
from django.core.management import CommandError, call_command
from django.db import connection, transaction
from django.utils import timezone

import backwave_django as backwave
from backwave_django.models import Job, Lease, Limit, Pump
from tests.conformance.subjects import locked_row
from tests.support.pumps.running import RunningNode
from tests.support.waiting import PATIENCE_SECONDS, until

MAY_END = threading.Event()
CHARGES = []


@backwave.job("command.note")
def note() -> str:
    return "ran"


@backwave.job("command.count_leases")
def count_leases() -> int:
    return Lease.objects.count()


@backwave.job("command.alone", limit=backwave.Limit("command.alone", 1))
def alone() -> None: ...


@backwave.job("command.charge")
def charge() -> None:
    CHARGES.append("charged")
    if len(CHARGES) == 1:
        MAY_END.wait(PATIENCE_SECONDS)


@pytest.mark.django_db
def test_inside_a_test_case_it_refuses_with_a_hint():
    note.enqueue()
    with pytest.raises(CommandError) as caught:
        call_command("runpumps", "--drain")
    assert "TransactionTestCase" in str(caught.value)
    assert "backwave_harness" in str(caught.value)
    assert Job.objects.count() == 1
    assert connection.is_usable()


@pytest.mark.django_db(transaction=True)
def test_in_a_transaction_test_it_drains_and_returns(capsys):
    handle = note.enqueue()
    call_command("runpumps", "--drain")
    assert handle.refresh().output == "ran"
    assert "group default" in capsys.readouterr().out


@pytest.mark.django_db(transaction=True)
@pytest.mark.database("postgresql", "mysql")
def test_second_run_in_one_process_leaves_the_jobs_of_the_first_alone():
    MAY_END.clear()
    CHARGES.clear()
    handle = charge.enqueue()
    with RunningNode():
        until(lambda: CHARGES)
        call_command("runpumps", "--drain")
        stopped_at = Pump.objects.get(group="test").stopped_at
        MAY_END.set()
    assert (stopped_at, CHARGES, handle.refresh().state) == (None, ["charged"], "succeeded")


@pytest.mark.django_db(transaction=True)
def test_window_of_the_settings_holds_when_pumps_run(settings):
    begins = timezone.now() + timedelta(hours=3)
    window = f"{begins:%H}:00-{begins + timedelta(hours=1):%H}:00 UTC"
    settings.BACKWAVE = {"WINDOWS": {"default": window}}
    handle = note.enqueue()
    call_command("runpumps", "--drain")
    assert handle.refresh().state == "scheduled"
    settings.BACKWAVE = {}
    call_command("runpumps", "--drain")
    assert handle.refresh().output == "ran"


@pytest.mark.django_db(transaction=True)
def test_limit_of_the_settings_holds_when_pumps_run(settings):
    # Not more of them on SQLite: types of other tests are atomic.
    group = {"PUMPS": 1 if connection.vendor == "sqlite" else 2}
    settings.BACKWAVE = {"GROUPS": {"default": group}, "LIMITS": {"default": 1}}
    handles = count_leases.enqueue_many([()] * 12)
    call_command("runpumps", "--drain")
    assert [handle.refresh().output for handle in handles] == [1] * 12


@pytest.mark.django_db(transaction=True)
@pytest.mark.database("postgresql", "mysql")
def test_pumps_start_and_work_while_others_keep_their_transactions_open(settings):
    settings.BACKWAVE = {"LIMITS": {"default": 1}}
    Limit.objects.create(key="queue:default", rate="1000/second", source="operator")
    handles = count_leases.enqueue_many([()] * 12)
    with transaction.atomic(), locked_row(Limit, key="queue:default"):
        alone.enqueue()
        with RunningNode(PUMPS=2):
            until(lambda: Job.objects.filter(state="succeeded").count() == len(handles))
    assert [handle.refresh().output for handle in handles] == [1] * 12


@pytest.mark.django_db(transaction=True)
@pytest.mark.parametrize(
    "option",
    [["--reload"], pytest.param(["--processes", "2"], marks=pytest.mark.platform("posix"))],
)
def test_options_that_need_a_command_line_refuse_to_be_called(option):
    with pytest.raises(CommandError, match="run it from a shell"):
        call_command("runpumps", *option)


GROUPS = {"GROUPS": {"web": {"QUEUES": ["critical"]}, "bulk": {"QUEUES": ["imports"]}}}


@pytest.mark.parametrize(
    ("options", "said"),
    [
        (["--group", "nowhere"], 'BACKWAVE["GROUPS"] has: bulk, web'),
        (["--group", "web", "--pdb"], "--pdb needs a terminal"),
        (["--group", "web", "--pdb", "--processes", "2"], "--pdb needs a single process"),
        (["--group", "web", "--pdb", "--max-memory", "1GB"], "--pdb needs a single process"),
        (["--group", "web", "--group", "bulk", "--pdb"], "cannot run several groups"),
        ([], "There is no group 'default'"),
        (["--group", "web", "--group", "web"], "You passed --group web twice"),
        (["--group", "web", "--queues", "imports"], "'imports', but no chosen group serves it"),
        (["--group", "web", "--max-jobs", "0"], "not valid: use an integer, 1 or more"),
        (["--group", "web", "--processes", "two"], "not valid: use an integer, 1 or more"),
        (["--group", "web", "--once", "--drain"], "not allowed with argument"),
    ],
)
def test_wrong_usage_is_refused_by_name(options, said, settings):
    settings.BACKWAVE = GROUPS
    with pytest.raises(CommandError) as caught:
        call_command("runpumps", *options)
    assert said in str(caught.value)


@pytest.mark.django_db(transaction=True)
def test_a_middleware_that_is_not_there_is_refused(settings):
    settings.BACKWAVE = {**GROUPS, "MIDDLEWARE": ["no.such.middleware"]}
    with pytest.raises(CommandError, match="which cannot be imported"):
        call_command("runpumps", "--group", "web", "--drain")


def test_help_lists_units_and_exit_codes(capsys):
    with pytest.raises(SystemExit):
        call_command("runpumps", "--help")
    told = capsys.readouterr().out
    assert "143  stopped by a second SIGTERM" in told
    assert "SHUTDOWN_TIMEOUT (default: 30 s)" in told
    assert "--child-of" not in told


@pytest.mark.django_db(transaction=True)
@pytest.mark.parametrize("key", ["command.alone", "queue:default"])
def test_drain_leaves_the_jobs_under_a_limit_of_zero_for_the_next_run(key):
    backwave.operations.set_limit(key, number=0, actor="ada")
    handle = alone.enqueue()
    call_command("runpumps", "--drain")
    assert handle.refresh().state == "scheduled"
    backwave.operations.set_limit(key, number=1, actor="ada")
    call_command("runpumps", "--drain")
    assert handle.refresh().state == "succeeded"
