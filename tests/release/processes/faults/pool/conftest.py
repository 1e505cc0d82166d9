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


@pytest.fixture
def with_headroom(namespace, tmp_path):
    """A function that returns the prefix of a command with so many bytes of memory left."""

    def build_prefix(size):
        folder = tmp_path / "cgroup"
        folder.mkdir()
        for name, text in {"max": f"{1000 + size}", "current": "1000", "stat": ""}.items():
            (folder / f"memory.{name}").write_text(text)
        script = 'mount --bind "$0" /sys/fs/cgroup && exec "$@"'
        return ("unshare", "--user", "--map-root-user", "--mount", "sh", "-c", script, str(folder))

    return build_prefix
