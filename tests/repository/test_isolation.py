"""A test neither leaves declarations behind nor takes away those of others."""

import sys
from importlib import import_module

import pytest

import backwave_django as backwave
import tests.support
from backwave_django.jobs.declare.registry import registry
from backwave_django.jobs.observers import observers
from backwave_django.jobs.schedules import schedules
from tests.support.declarations import Declarations
from tests.support.imports import find_needed_modules

pytestmark = pytest.mark.slow

MODULE = """
import backwave_django as backwave

@backwave.job("isolation.imported")
def imported(): ...
"""


@backwave.job("isolation.shared")
def shared(token=""): ...


def test_what_a_test_declares_is_forgotten():
    before = registry.all(), observers._declared, observers.states, schedules._declared.copy()
    snapshot = Declarations()
    observer = backwave.job("isolation.observer")(lambda event: event)
    backwave.on_outcome("expired", jobs=[shared])(observer)
    backwave.schedule(every=60)(shared)
    snapshot.restore()
    assert (registry.all(), observers._declared, observers.states, schedules._declared) == before


def test_job_type_that_a_test_changes_or_hides_stays(monkeypatch):
    snapshot = Declarations()
    monkeypatch.setattr(shared, "secret", ("token",))
    registry._by_name = {}
    snapshot.restore()
    assert registry.find("isolation.shared") is shared


def test_job_type_of_a_module_that_a_test_imports_first_stays(monkeypatch, tmp_path):
    (tmp_path / "late.py").write_text(MODULE)
    monkeypatch.setattr(tests.support, "__path__", [*tests.support.__path__, str(tmp_path)])
    snapshot = Declarations()
    with monkeypatch.context() as patch:
        patch.setattr(registry, "_by_name", {})
        module = import_module("tests.support.late")
    snapshot.restore()
    del sys.modules[module.__name__], tests.support.late
    assert registry.find("isolation.imported") is module.imported


def test_declarations_of_another_file_are_hidden_and_come_back():
    backwave.on_outcome("expired", jobs=[shared])(backwave.job("isolation.watch")(lambda e: e))
    backwave.schedule(every=60)(shared)
    before = registry.all(), observers._declared, observers.states, schedules._declared.copy()
    snapshot = Declarations()
    snapshot.hide_unrelated("tests.support.paths")
    assert registry.find("isolation.shared") is None
    assert registry.find("shop.send_receipt") is not None
    assert "expired" not in observers.states
    assert not schedules.has("isolation.shared")
    snapshot.restore()
    assert (registry.all(), observers._declared, observers.states, schedules._declared) == before


def test_file_needs_what_it_imports_and_what_its_conftest_files_import():
    needed = {each.removeprefix("tests.") for each in find_needed_modules(__name__)}
    assert {"support.declarations", "conftest", "support.flushing"} <= needed
    assert "admin.conftest" not in needed
