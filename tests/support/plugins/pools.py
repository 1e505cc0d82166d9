"""Repeats the tests of real workers with ``"POOL_TYPE": "processes"``.

On PostgreSQL, each such test gets a long variant with ``on_pool`` in its ID, unless it is marked
``not_on_pool(reason)``. The variant sets a variable of the environment, which the settings of the
sample projects pass on through ``apply_pool_type``.
"""

import pytest
from django.db import connection

from tests.support.pool_types import POOL_TYPE_VARIABLE

SUITES = ("tests/release/processes/", "tests/sentry/test_processes.py")
LEFT_OUT = (
    "tests/release/processes/clusters/",  # Their subject is the failover of database servers.
    "tests/release/processes/faults/measurements/",  # The soak has an option instead.
    "tests/release/processes/faults/pool/",  # These choose their pool type themselves.
)


def pytest_generate_tests(metafunc: pytest.Metafunc) -> None:
    if connection.vendor != "postgresql" or metafunc.definition.get_closest_marker("not_on_pool"):
        return
    is_in = metafunc.definition.nodeid.startswith
    if is_in(SUITES) and not is_in(LEFT_OUT):
        marks = [pytest.mark.on_pool, pytest.mark.long]
        variants = [
            pytest.param("threads", id=pytest.HIDDEN_PARAM),
            pytest.param("processes", id="on_pool", marks=marks),
        ]
        metafunc.parametrize("is_on_pool", variants, indirect=True)


@pytest.fixture(autouse=True)
def is_on_pool(request: pytest.FixtureRequest) -> bool:
    """Whether the test's workers run their jobs in a pool of processes."""
    if getattr(request, "param", "threads") == "threads":
        return False
    request.getfixturevalue("monkeypatch").setenv(POOL_TYPE_VARIABLE, request.param)
    return True
