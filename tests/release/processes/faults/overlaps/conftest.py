from contextlib import ExitStack
from pathlib import Path
from tempfile import TemporaryDirectory

import pytest

from testproject.devpgbouncer import PgBouncer


@pytest.fixture
def child_environ(child_environ):
    return {**child_environ, "FIELD_APPS": __package__}


@pytest.fixture
def behind_pooler(need_program, database_url):
    """A function that starts PgBouncer, and returns the environment of a worker that uses it."""
    with ExitStack() as stack:

        def start(mode, *, url=database_url, **options):
            folder = Path(stack.enter_context(TemporaryDirectory()))
            program = need_program("pgbouncer")
            pooler = PgBouncer(program, url=url, directory=folder, mode=mode, **options)
            return {"DATABASE_URL": stack.enter_context(pooler).url}

        yield start
