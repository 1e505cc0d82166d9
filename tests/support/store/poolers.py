"""Fixtures that run PgBouncer."""

import shutil
import tempfile
from contextlib import ExitStack
from pathlib import Path

import pytest

from testproject.devpgbouncer import PgBouncer, supports_prepared_statements


@pytest.fixture
def start_pooler(database_url, need_program):
    program = need_program("pgbouncer")
    # Not under pytest's directory: nobody but root may look into that.
    directory = Path(tempfile.mkdtemp(prefix="pooler-"))
    with ExitStack() as stack:
        stack.callback(shutil.rmtree, directory)

        def start(**options):
            if options.get("prepares") and not supports_prepared_statements(program):
                pytest.skip(f"prepared statements need PgBouncer 1.21, and {program} is older")
            pooler = PgBouncer(program, url=database_url, directory=directory, **options)
            return stack.enter_context(pooler)

        yield start


@pytest.fixture
def pooler(start_pooler):
    return start_pooler()
