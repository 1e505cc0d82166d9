"""A tool that reads all names of all modules loads none of their lazy imports."""

import inspect
import sys
from importlib import import_module
from types import ModuleType

import pytest

from backwave_django.core.lazy_names import hide_lazy_names, load_lazy_names

LAZY_IMPORT = "lazy from hidden.heavy import VALUE\n"
SOURCES = {
    "__init__.py": f"from hidden import early\n{LAZY_IMPORT}",
    "early.py": LAZY_IMPORT,
    "late.py": LAZY_IMPORT,
    "inner/__init__.py": "from hidden.inner import deep\n",
    "inner/deep.py": LAZY_IMPORT,
    "heavy.py": "VALUE = 1\n",
}


@pytest.fixture(autouse=True)
def _package(tmp_path, monkeypatch):
    (tmp_path / "hidden" / "inner").mkdir(parents=True)
    for name, source in SOURCES.items():
        (tmp_path / "hidden" / name).write_text(source)
    monkeypatch.syspath_prepend(tmp_path)
    hide_lazy_names(import_module("hidden"))
    yield
    for name in [name for name in sys.modules if name.partition(".")[0] == "hidden"]:
        del sys.modules[name]


@pytest.mark.parametrize("name", ["hidden", "hidden.early", "hidden.late", "hidden.inner.deep"])
def test_lazy_name_is_listed_only_once_it_is_loaded(name):
    module = import_module(name)
    module.other = 2
    loaded = [each for each in sys.modules if each.partition(".")[0] == "hidden"]
    members = {each: dict(inspect.getmembers(sys.modules[each])) for each in loaded}[name]
    assert (members["other"], members.get("VALUE")) == (2, None)
    assert "hidden.heavy" not in sys.modules
    load_lazy_names(module)
    assert dict(inspect.getmembers(module))["VALUE"] == 1


def test_our_modules_are_plain_ones_because_cloudpickle_refuses_a_subclass():
    ours = [module for name, module in sys.modules.items() if name.startswith("backwave_django")]
    assert set(map(type, ours)) == {ModuleType}
