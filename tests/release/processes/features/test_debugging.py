"""Breakpoints, ``--pdb`` and reloads, as a developer sees them in a terminal."""

import json
import os

import pytest

from backwave_django.models import Job, Lease, Outcome, Pump
from tests.release.docs.pages import MANAGE, Guide, assert_shows, manage
from tests.release.processes.buggy import jobs
from tests.release.processes.processes import await_death
from tests.release.processes.terminals import CTRL_C, Terminal
from tests.support.factories import JobFactory
from tests.support.paths import ROOT
from tests.support.waiting import until

GUIDE = Guide("write/debug-a-job.md")
CELERY_TASK = """
import backwave_django as backwave
from celery import Celery

app = Celery("orders", broker_transport_options={"pool": "threads"})

@app.task
def parse(word):
    return int(word)

@backwave.job("orders.start")
def start():
    parse.delay("tea")
"""


@pytest.fixture
def save(tmp_path):
    """Return a function that saves the file ``orders/jobs.py`` of the worker's project."""
    (tmp_path / "orders").mkdir()
    (tmp_path / "orders/__init__.py").touch()

    def write(code=""):
        (tmp_path / "draft").write_text(code)
        (tmp_path / "draft").replace(tmp_path / "orders/jobs.py")

    write()
    return write


@pytest.fixture
def runpumps(child_environ, tmp_path, save):
    """Return a function that starts a worker in a terminal. Its shutdowns outlast any test."""
    terminals = []

    def start(*options, **settings):
        environ = {
            **child_environ,
            "DJANGO_SETTINGS_MODULE": "tests.release.processes.app.settings",
            "FIELD_APPS": "tests.release.processes.buggy,orders",
            "FIELD_SETTINGS": json.dumps({"SHUTDOWN_TIMEOUT": 300, **settings}),
            "PYTHONPATH": f"{tmp_path}{os.pathsep}{ROOT}",
        }
        terminals.append(Terminal(["runpumps", "--group", "field", *options], environ=environ))
        return terminals[-1]

    yield start
    for terminal in terminals:
        terminal.close()
        print(terminal.screen)  # noqa: T201 - shown if the test fails


def options_of(command):
    return command.line.removeprefix(f"{MANAGE}runpumps").split()


def outcomes(handle):
    return list(
        Outcome.objects.filter(job_id=handle.id).order_by("id").values_list("kind", flat=True)
    )


def test_breakpoint_reads_the_terminal_before_and_after_a_reload(runpumps, save):
    handle = jobs.stop.enqueue("tea")
    terminal = runpumps("--reload")
    terminal.read_until("(Pdb) ")
    assert terminal.ask_debugger("p word") == "'tea'"
    save()
    terminal.read_until("(Pdb) ")
    terminal.type("word = 'coffee'\nc\n")
    terminal.read_until("succeeded")
    assert terminal.is_usable
    terminal.type(CTRL_C)
    assert terminal.wait() == 0
    assert (handle.refresh().output, outcomes(handle)) == ("coffee", ["released", "succeeded"])
    assert (terminal.is_usable, terminal.processes()) == (True, [])


@pytest.mark.long
@pytest.mark.parametrize("options", ["", "--reload"])
@pytest.mark.parametrize(("timeout", "then", "code"), [(300, CTRL_C, 130), (2, "", 4)])
def test_ctrl_c_at_a_prompt_leaves_the_terminal_usable(
    *, runpumps, options, timeout, then, code, is_on_pool
):
    jobs.stop.enqueue("tea")
    terminal = runpumps(*options.split(), SHUTDOWN_TIMEOUT=timeout)
    terminal.read_until("(Pdb) ")
    terminal.type(CTRL_C)
    terminal.read_until("press Ctrl-C again")
    terminal.type(then)
    # A pool kills the job in time, so that no function is left running.
    assert terminal.wait() == (0 if is_on_pool and not then else code)
    if is_on_pool and then:  # A forced exit does not wait for the fork server.
        until(lambda: not terminal.processes())
    assert (terminal.is_usable, terminal.processes()) == (True, [])


@pytest.mark.long
def test_reload_interrupts_all_but_at_most_once_jobs_and_ends_their_programs(
    runpumps, save, tmp_path
):
    gate, pid_file = tmp_path / "gate", tmp_path / "pid"
    payment, nap = jobs.pay.enqueue(str(gate)), jobs.nap.enqueue()
    conversion = jobs.convert.enqueue(str(pid_file))
    terminal = runpumps("--reload")
    program = int(until(lambda: pid_file.exists() and pid_file.read_text()))
    save()
    until(lambda: outcomes(nap) == ["released"])
    terminal.read_until("s for buggy.pay, because an at_most_once job cannot run again")
    gate.touch()
    until(lambda: outcomes(conversion) == ["released", "succeeded"])
    assert outcomes(payment) == ["succeeded"]
    await_death(program)


@pytest.mark.long
@pytest.mark.database("sqlite")
def test_reload_does_not_wait_for_a_pump_that_an_atomic_job_blocks(runpumps, save, tmp_path):
    handle = jobs.convert_atomically.enqueue(str(tmp_path / "pid"))
    runpumps("--reload", LEASE_DURATION=3600)
    until((tmp_path / "pid").exists)
    save()
    until(lambda: handle.refresh().state == "succeeded")


def test_pdb_opens_where_each_kind_of_job_raised_and_not_for_signals(runpumps):
    for name in ("snooze", "retry", "give up", "wait"):
        jobs.signal.enqueue(name)
    kinds = (jobs.isolated, jobs.atomic, jobs.on_loop, jobs.in_group, jobs.django_task)
    waiting = {f"'word {n}'": kind.enqueue(f"word {n}") for n, kind in enumerate(kinds)}
    terminal = runpumps("--pdb", "--drain", HEARTBEAT_INTERVAL=0.1, TIMEOUT=0.01)
    for leave in ("c\n", "q\n", "\x04", "c\n", "c\n"):
        assert "ValueError: " in terminal.read_until("(Pdb) ")
        handle = waiting.pop(terminal.ask_debugger("p word"))
        assert terminal.ask_debugger("p Group.objects.count()") == "0"
        assert terminal.ask_debugger("print(backwave.current().job_id)") == str(handle.id)
        assert terminal.processes() == [Pump.objects.get().pid]
        lease = Lease.objects.get()
        until(Lease.objects.filter(pk=lease.pk, expires_at__gt=lease.expires_at).exists)
        assert outcomes(handle) == []
        terminal.type(leave)
        until(lambda handle=handle: outcomes(handle) == ["failed"])
        assert "ValueError: " in Outcome.objects.get(job_id=handle.id).traceback
    assert terminal.wait() == 0
    assert not Job.objects.filter(run=0).exists()
    assert "\x1b[2J" not in terminal.screen.partition("(Pdb)")[0]


@pytest.mark.long
def test_quitting_at_a_breakpoint_does_not_open_the_debugger_again(runpumps):
    handle = jobs.stop.enqueue("tea")
    terminal = runpumps("--pdb", "--drain")
    terminal.read_until("(Pdb) ")
    terminal.type("q\ny\n")  # Python 3.14 asks for confirmation.
    assert terminal.wait() == 0
    assert outcomes(handle) == ["failed"]


@pytest.mark.long
def test_reload_at_the_prompt_of_an_async_job_runs_it_again(runpumps, save):
    handle = jobs.on_loop.enqueue("tea")
    terminal = runpumps("--pdb", "--reload")
    terminal.read_until("(Pdb) ")
    save()
    terminal.read_until("(Pdb) ")
    assert (terminal.ask_debugger("p word"), outcomes(handle)) == ("'tea'", ["released"])


@pytest.mark.long
def test_guide_leads_from_a_failure_to_its_fix(runpumps, save):
    code = GUIDE.block("def add_tax")
    save(code)
    call = '{"args": [], "kwargs": {"amount": 100, "country": "fr"}}'
    job = JobFactory.create(wire_name="orders.add_tax", payload=call)
    assert runpumps("--drain", RETRY={"INITIAL": 3600}).wait() == 0
    why, debug = GUIDE.command("backwave_why"), GUIDE.command("--pdb")
    assert_shows(why.shown, manage(why, replace={"JOB_ID": job.pk}))
    terminal = runpumps(*options_of(debug))
    manage(GUIDE.command("backwave_run_now"), replace={"JOB_ID": job.pk})
    terminal.read_until("(Pdb) ")
    terminal.ask_debugger("p country, RATES")
    assert_shows(debug.shown, terminal.screen)
    save(code.replace("[country]", "[country.upper()]"))
    until(lambda: outcomes(job) == ["failed", "released", "succeeded"])


@pytest.mark.long
def test_program_that_reads_its_input_does_not_suspend_a_background_worker(runpumps):
    handle = jobs.read_input.enqueue()
    runpumps("--reload", "&")
    until(lambda: outcomes(handle) == ["succeeded"])


@pytest.mark.long
def test_pdb_sees_the_variables_of_a_celery_task(runpumps, save, child_environ):
    child_environ["CELERY_BROKER_URL"] = "backwave://"
    save(CELERY_TASK)
    JobFactory.create(wire_name="orders.start", payload='{"args": [], "kwargs": {}}')
    terminal = runpumps("--pdb")
    terminal.read_until("(Pdb) ")
    assert terminal.ask_debugger("p word") == "'tea'"
