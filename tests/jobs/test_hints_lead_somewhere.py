"""Each name that a message suggests exists, and does what the message says."""

import ast
import inspect
import re
from datetime import timedelta
from functools import reduce

import pytest
from asgiref.sync import async_to_sync
from django.core.management import get_commands, load_command_class
from django.tasks import task

import backwave_django as backwave
from backwave_django import api_suggestions, conf
from backwave_django.core.lifecycle.checkpoints import WAITING_CHECKPOINT
from backwave_django.jobs.declare.options import OPTIONS
from backwave_django.jobs.enqueue.options import OptionValues
from backwave_django.jobs.runtime.direct_call import direct_call_context
from backwave_django.testing import Harness
from tests.support.paths import ROOT

TABLES = {name: table for name, table in vars(api_suggestions).items() if "_SUGGESTIONS" in name}
#: Each name that some table refuses, to try on each object whichever table it uses.
FOREIGN_NAMES = {name for table in TABLES.values() for key in table for name in key.split()}
#: A chain such as ``refresh().record.terminal_at``, after a word that introduces one.
SUGGESTED = re.compile(
    r"(?:\b(?:use|call|or|from|on|with)|[,:]) (?:(?:use|call|or) )?"
    r"@?((?:[A-Za-z]\w*(?:\([^()]*\))?\.?)+)"
)
PROSE = {
    "a",
    "or",
    "and",
    "the",
    "it",
    "which",
    "let",
    "each",
    "use",
    "begin",
    "add",
    "set",
    "raise",
}


@backwave.job("hints.add")
def add(a=1, b=2):
    return a + b


@backwave.job("hints.fail", retry=backwave.Retry(max_attempts=1))
def fail():
    raise OSError


@task
def hints_task():
    pass


@pytest.fixture
def harness(db):
    with Harness(raises=False) as harness:
        yield harness


def follow(value, step):
    """Return ``value.step``. A method is called if the rest of a chain needs its result."""
    found = getattr(value, step)
    if value is backwave:
        return found() if step == "parallel" else found
    if step in {"refresh", "history", "options", "using", "enqueue"}:
        return found()
    return found(5) if step == "wait" and not isinstance(value, backwave.JobContext) else found


THINGS = {
    "job type": lambda _ctx: add,
    "options": lambda _ctx: add.options(priority=1),
    "signature": lambda _ctx: add.s(),
    "task": lambda _ctx: hints_task,
    "chain": lambda _ctx: backwave.chain(add.s()),
    "handle": lambda _ctx: add.enqueue(),
    "workflow handle": lambda _ctx: backwave.chain(add.s()).enqueue(),
    "context": lambda ctx: ctx,
    "package": lambda _ctx: backwave,
}


@pytest.mark.parametrize("kind", THINGS)
def test_each_attribute_that_a_hint_names_exists_on_that_object(harness, kind):
    with direct_call_context("hints.add", queue="default") as ctx:
        thing = THINGS[kind](ctx)
    followed = set()
    for name in FOREIGN_NAMES - set(dir(thing)):
        with pytest.raises(AttributeError) as caught:
            getattr(thing, name)
        for chain in SUGGESTED.findall(str(caught.value).partition(f"{name!r}")[2]):
            first, *rest = re.sub(r"\([^()]*\)", "", chain).rstrip(".").split(".")
            if first not in PROSE | {"import", "declare", "call", "backwave_django"}:
                roots = {"backwave": backwave, "job": add}
                reduce(follow, rest, roots[first] if first in roots else follow(thing, first))
                followed.add(chain)
    assert followed


def test_each_keyword_that_a_hint_names_is_accepted():
    retry = set(inspect.signature(backwave.Retry.__init__).parameters)
    enqueue = set(OptionValues.__annotations__)
    for table, valid in (
        (api_suggestions.JOB_OPTION_SUGGESTIONS, {*OPTIONS, "ctx"}),
        (api_suggestions.ENQUEUE_OPTION_SUGGESTIONS, enqueue),
        (api_suggestions.RETRY_OPTION_SUGGESTIONS, retry),
    ):
        for advice in table.values():
            outer = re.sub(r"\(.*\)", "", advice)
            if "to options()" in advice:
                accepted = enqueue
            else:
                accepted = set(OPTIONS) if re.search("^declare|to @backwave", advice) else valid
            assert set(re.findall(r"(\w+)=", outer)) <= accepted, advice
            for arguments in re.findall(r"Retry\((.*)\)", advice):
                assert set(re.findall(r"(\w+)=", arguments)) <= retry, advice


@pytest.fixture(scope="module")
def strings():
    """Each string of several words in the source, including the docstrings."""
    return {
        node.value
        for path in (ROOT / "backwave_django").rglob("*.py")
        if "migrations" not in path.parts
        for node in ast.walk(ast.parse(path.read_text(encoding="utf-8")))
        if isinstance(node, ast.Constant)
        and isinstance(node.value, str)
        and " " in node.value.strip()
    }


def find_all(pattern, strings):
    found = {match for text in strings for match in re.findall(pattern, text)}
    assert found
    return found


@pytest.mark.slow
def test_each_function_that_a_message_names_exists(strings):
    pattern = r"(?:@|[ =`])backwave\.([a-z_]+(?=\()|[A-Z][a-z]\w+)|@backwave\.(\w+)"
    names = {"".join(groups) for groups in find_all(pattern, strings)}
    assert {name for name in names if not hasattr(backwave, name)} == set()
    with direct_call_context("hints.add", queue="default") as ctx:
        stored_names = {text for text in strings if text.startswith(WAITING_CHECKPOINT)}
        assert find_all(r"\bctx\.(\w+)", strings - stored_names) - set(dir(ctx)) == set()
    assert find_all(r"\boperations\.(\w+)", strings) - set(dir(backwave.operations)) == set()


@pytest.mark.slow
def test_each_command_and_flag_that_a_message_names_exists(strings):
    flags = {
        name: set(load_command_class(app, name).create_parser("", name)._option_string_actions)
        for name, app in get_commands().items()
        if app == "backwave_django" or name == "migrate"
    }
    pattern = r"(?:manage\.py|[Rr]un:?) (backwave_\w+|runpumps)((?: --[\w-]+)*)"
    for name, given in find_all(pattern, strings):
        assert set(given.split()) <= flags[name], name
    suggested = find_all(r"\b(?:[Pp]ass|[Uu]se|See|add) (--[\w-]+)", strings)
    assert suggested - set().union(*flags.values()) == set()
    for advice in api_suggestions.COMMAND_FLAG_SUGGESTIONS.values():
        assert set(re.findall(r"--[\w-]+", advice)) <= flags["runpumps"], advice


def test_each_setting_that_a_hint_names_exists():
    def is_known(keys):
        given = reduce(lambda value, key: {key: value}, reversed(keys), ...)
        return not any("has no setting" in str(problem) for problem in conf.read(given)[1])

    assert not is_known(["GROUPS", "default", "WORKERS"])
    advice = [text for table in TABLES.values() for text in table.values()]
    for path in find_all(r'BACKWAVE((?:\["\w+"\])+)', advice):
        assert is_known(re.findall(r"\w+", path)), path


def test_chain_is_enqueued_delayed_and_awaited_as_its_hints_say(harness):
    flow = backwave.chain(add.options(delay=60).s(1, 2), add.s(3, 4)).enqueue()
    with pytest.raises(backwave.WaitTimeout, match=f"workflow {flow.id} .*it is running"):
        flow.wait(59)
    assert not flow.is_finished
    assert (flow.wait(1).status, flow.is_finished) == ("succeeded", True)
    assert {job.output for job in backwave.find_jobs(workflow=flow.id)} == {3, 7}


def test_workflow_is_finished_only_when_its_last_job_is(harness):
    began = harness.now
    flow = backwave.parallel(fail.s(), add.options(delay=60).s()).enqueue()
    assert async_to_sync(flow.await_)(3600).status == "failed"
    assert harness.now - began == timedelta(seconds=60)


def test_workflow_cannot_be_awaited_inside_a_transaction(db):
    with pytest.raises(backwave.InsideTransaction, match="cannot wait for workflow"):
        backwave.chain(add.s()).enqueue().wait(1)


def test_job_is_finished_however_it_has_ended(harness):
    jobs = [add.enqueue(), fail.enqueue(), add.enqueue(), add.options(delay=60).enqueue()]
    jobs[2].cancel(actor="ada")
    assert not any(job.is_finished for job in jobs)
    harness.run_until_idle()
    assert [job.refresh().is_finished for job in jobs] == [True, True, True, False]
