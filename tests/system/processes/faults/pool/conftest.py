from functools import partial

import pytest


@pytest.fixture
def child_environ(child_environ):
    return {**child_environ, "FIELD_APPS": __package__}


@pytest.fixture
def start_pool(runner):
    """A function that starts a worker with a pool, by default of one process."""
    return partial(runner.start_pump, POOL_TYPE="processes", POOL_SIZE=1, LEASE_DURATION=60)


@pytest.fixture
def finish(runner):
    """A function that waits until a job has ended, and returns its handle."""

    def wait(handle):
        runner.until(lambda: handle.refresh().state in {"succeeded", "dead_lettered", "cancelled"})
        return handle

    return wait
