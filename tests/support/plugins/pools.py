"""Repeats the tests of real workers with ``"POOL_TYPE": "processes"``.

Each such test gets a variant with ``on_pool`` in its ID, unless it is marked
``not_on_pool(reason)``. The variant sets a variable of the environment, which the settings of the
sample projects pass on through ``apply_pool_type``.
"""

import pytest

from tests.support.pool_types import POOL_TYPE_VARIABLE

SUITES = ("tests/system/processes/", "tests/sentry/test_processes.py")
LEFT_OUT = (
    "tests/system/processes/clusters/",  # Their subject is the failover of database servers.
    "tests/system/processes/faults/measurements/",  # The soak has an option instead.
    "tests/system/processes/faults/pool/",  # These choose their pool type themselves.
)


def pytest_generate_tests(metafunc: pytest.Metafunc) -> None:
    is_in = metafunc.definition.nodeid.startswith
    if is_in(SUITES) and not is_in(LEFT_OUT):
        marks = [pytest.mark.on_pool, pytest.mark.cost("long")]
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
