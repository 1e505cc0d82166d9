import sys
from itertools import count
from textwrap import dedent
from types import ModuleType

import pytest

from backwave_django.testing import Harness

IMPORTS = """
import enum, msgspec, pydantic
from dataclasses import dataclass, field
from typing import *
from pydantic import BaseModel, Field, SecretStr
import backwave_django as backwave
"""
_numbers = count()


@pytest.fixture
def harness(db):
    with Harness(raises=False) as harness:
        yield harness


@pytest.fixture
def deploy(monkeypatch):
    """Run source code as a module outside any app, which replaces that of an earlier call."""
    package = f"release{next(_numbers)}"

    def deploy(*sources, name="jobs", **names):
        module = ModuleType(f"{package}_{name}")
        vars(module).update(names)
        monkeypatch.setitem(sys.modules, module.__name__, module)
        exec("\n".join(map(dedent, (IMPORTS, *sources))), vars(module))  # noqa: S102
        return module

    return deploy
