"""The list of private names and patches is complete, and a missing entry is reported."""

import ast
import asyncio
import inspect
import re
import sys
from importlib import import_module
from pathlib import Path

import pytest

import backwave_django
from backwave_django import private_apis
from backwave_django.core.groups import PumpStopConditions
from backwave_django.jobs.runtime.durable import concurrency
from backwave_django.logs import warn_once
from backwave_django.private_apis import (
    PATCHES,
    PRIVATE_NAMES,
    PrivateLibraryApi,
    has_class_or_instance_attribute,
)
from tests.release.durable_functions.conftest import DAY, ctx, harness, last_error, start  # noqa: F401 - fixtures
from tests.support.pumps.running import RunningNode

PACKAGE = Path(backwave_django.__file__).parent
LISTED = {api.name for api in PRIVATE_NAMES + PATCHES}
#: Public despite their underscore: Python, Django and Sentry document them.
DOCUMENTED = {
    *("_asdict", "_field_defaults", "_fields", "_make", "_replace"),
    *("_current_frames", "_exit", "_getframe", "_is_gil_enabled"),
    *("_base_manager", "_default_manager", "_meta", "_state"),
    "_experiments",
}
#: Our own names that look like another library's, as strings or as attributes of another object.
OURS = {
    *("_derived", "_header_values", "_note_effect", "_progress", "_read_output"),
    *("_backwave_is_final_failure", "_backwave_mark", "_lost", "_stamps", "_value"),
    *("_bucket", "_build_job", "_count", "_saved_schedules", "_sum", "_total"),
    *(
        "_is_explicitly_shared",
        "_options",
        "_set_enqueued",
        "_set_record",
        "_get_job_timeout",
        "_expects",
    ),
    *("_elements", "_walk_elements_with_parents", "_is_parallel", "_stores_jobs"),
    *("_payload_version", "_stored_data", "_takes_typed_values", "_wire_name"),
    *("_error_if_unchecked", "_guard_output", "_has_read_state", "_seen_state"),
    *("_backwave_owner", "_checked_steps", "_guard_step"),
    *("_open_throttle", "_throttles"),
    *("_find_stated_mark", "_get_delay", "_get_stated_mark", "_inherits_owner", "_states_owner"),
    *("_build_event_for_return", "_refuse_batches"),
    "_backwave_own_tenant",
    "_backwave_tenant_choice",
}


def is_private(name):
    if re.fullmatch(r"__(pydantic|private)_\w+__", name):
        return True
    return re.fullmatch(r"_[a-zA-Z]\w*", name) is not None and not name.endswith("_")


def is_self(node):
    return ast.unparse(node) in {"self", "cls", "super()"}


def root_name(node):
    while isinstance(node, ast.Attribute):
        node = node.value
    return getattr(node, "id", None)


def foreign_imports(nodes):
    """The dotted path of each name that is imported from another library, by its local name."""
    paths = {}
    for node in nodes:
        if isinstance(node, ast.Import | ast.ImportFrom):
            prefix = f"{node.module}." if isinstance(node, ast.ImportFrom) else ""
            paths |= {each.asname or each.name: prefix + each.name for each in node.names}
    return {name: path for name, path in paths.items() if not path.startswith("backwave_django")}


def strings(nodes):
    """The strings that may name an attribute: not slots, type variables or parts of f-strings."""
    harmless = set()
    for node in nodes:
        if isinstance(node, ast.JoinedStr):
            harmless.update(node.values)
        elif isinstance(node, ast.Assign) and getattr(node.targets[0], "id", "") == "__slots__":
            harmless.update(ast.walk(node))
        elif isinstance(node, ast.Call) and getattr(node.func, "id", "") in {
            "sentinel",
            "TypeVar",
            "ParamSpec",
        }:
            harmless.update(node.args)
    return {
        str(each.value) for each in nodes if type(each) is ast.Constant and each not in harmless
    }


def foreign_names(source):
    """The private names that ``source`` takes from other objects, and the names that it patches."""
    nodes = list(ast.walk(ast.parse(source)))
    imports = foreign_imports(nodes)
    attributes = [node for node in nodes if isinstance(node, ast.Attribute)]
    used = strings(nodes) | {part for path in imports.values() for part in path.split(".")}
    used |= {node.attr for node in attributes if is_private(node.attr) and not is_self(node.value)}
    patched = {
        node.attr
        for node in attributes
        if isinstance(node.ctx, ast.Store) and root_name(node) in imports
    }
    return set(filter(is_private, used)) | patched


def inherited_names(kind):
    """The private names of another library's base class that ``kind`` overrides or uses."""
    bases = [base for base in kind.__mro__ if not base.__module__.startswith("backwave_django")]
    members = (inspect.unwrap(getattr(each, "fget", each)) for each in vars(kind).values())
    codes = [each.__code__ for each in members if inspect.isfunction(each)]
    written = [code for code in codes if code.co_filename.startswith(str(PACKAGE))]
    names = {name for code in written for name in (code.co_name, *code.co_names)}
    return {
        name
        for name in filter(is_private, names)
        if any(has_class_or_instance_attribute(b, name) for b in bases)
    }


@pytest.mark.slow
def test_source_uses_no_private_name_or_patch_that_the_list_lacks():
    found = {}
    for path in PACKAGE.rglob("*.py"):
        file = str(path.relative_to(PACKAGE))
        found |= dict.fromkeys(foreign_names(path.read_text(encoding="utf-8")), file)
        name = ".".join(path.relative_to(PACKAGE.parent).with_suffix("").parts)
        try:
            module = import_module(name.removesuffix(".__init__"))
        except ModuleNotFoundError:  # It needs an optional library.
            continue
        for kind in list(vars(module).values()):
            if isinstance(kind, type) and kind.__module__ == module.__name__:
                found |= dict.fromkeys(inherited_names(kind), file)
    known = LISTED | DOCUMENTED | OURS
    unlisted = {name: file for name, file in found.items() if name not in known}
    assert unlisted == {}, "use a public API, or add these to private_apis.py"
    assert set(filter(is_private, LISTED | OURS)) - found.keys() == set(), "no longer used"


@pytest.mark.parametrize(
    ("source", "name"),
    [
        ("task._secret", "_secret"),
        ("getattr(task, '_secret', None)", "_secret"),
        ("from celery import _secret", "_secret"),
        ("from celery._secret import name", "_secret"),
        ("import logging\nlogging.Logger.info = print", "info"),
    ],
)
def test_search_finds_each_form_of_use(source, name):
    assert foreign_names(source) == {name}


@pytest.mark.slow
@pytest.mark.parametrize("api", PRIVATE_NAMES + PATCHES, ids=str)
def test_library_still_has_the_name(api):
    module = api.owner.partition(":")[0]
    if module == "django.db.backends.mysql.base":
        pytest.importorskip("MySQLdb")
    import_module(module)
    assert not api.is_missing(), api.consequence


def test_library_that_is_not_loaded_stays_so(monkeypatch):
    monkeypatch.delitem(sys.modules, "wave", raising=False)
    assert not PrivateLibraryApi("wave", "_gone", "nothing works").is_missing()
    assert "wave" not in sys.modules


@pytest.mark.parametrize("owner", ["asyncio", "asyncio:Timeout", "asyncio:Gone"])
def test_name_that_is_gone_is_missing(owner):
    assert PrivateLibraryApi(owner, "_gone", "nothing works").is_missing()


@pytest.fixture
def hide(monkeypatch):
    """Take an attribute away from the tasks of asyncio."""

    class Hidden:
        def __get__(self, *_args):
            raise AttributeError

    def hide(name):
        monkeypatch.setattr(asyncio, "Task", type("Task", (asyncio.Task,), {name: Hidden()}))
        private_apis.describe_missing_apis.cache_clear()
        warn_once.cache_clear()

    yield hide
    private_apis.describe_missing_apis.cache_clear()


@pytest.mark.django_db(transaction=True)
def test_node_logs_a_missing_name_when_it_starts(hide, caplog):
    hide("_callbacks")
    with RunningNode(stop=PumpStopConditions(when_idle=True)) as node:
        node.join()
    (line,) = (line for line in caplog.messages if "has changed" in line)
    assert line.startswith("asyncio.Task._callbacks has changed, so async jobs cannot")


@pytest.mark.parametrize("name", ["_fut_waiter", "_callbacks"])
def test_concurrent_waits_name_what_asyncio_lacks(start, hide, monkeypatch, name):  # noqa: F811 - a fixture
    monkeypatch.setattr(concurrency, "BACKGROUND_TASK_AFTER_SECONDS", 0.05)
    monkeypatch.setattr(concurrency, "MAX_BLOCKED_WAIT_SECONDS", 0.1)
    hide(name)

    async def body():
        await asyncio.gather(ctx().asnooze("a", DAY), ctx().asnooze("b", DAY))

    assert last_error(start(body)).startswith(
        f"ConfigurationError: asyncio.Task.{name} has changed"
    )


def test_single_wait_needs_no_private_name_of_asyncio(start, harness, hide):  # noqa: F811 - fixtures
    hide("_fut_waiter")

    async def body():
        await ctx().asnooze("a", DAY)
        return "woke"

    handle = start(body)
    harness.advance(days=1)
    assert handle.refresh().output == "woke"
