"""Real libraries that start native threads. The ``science`` extra installs them."""

from importlib.util import find_spec

import pytest

from backwave_django.models import Job
from tests.release.processes.faults.pool.science import jobs

pytestmark = [pytest.mark.long, pytest.mark.platform("linux")]


@pytest.mark.parametrize("pool_type", ["processes", "threads"])
@pytest.mark.parametrize(
    ("library", "is_fork"), [("polars", False), ("sklearn", False), ("pandas", True)]
)
def test_job_succeeds_after_the_import_has_used_a_library(
    start_pool, finish, library, is_fork, pool_type
):
    if find_spec(library) is None:
        pytest.skip(f"needs {library}")
    handle = jobs.count.enqueue()
    if pool_type == "threads":
        Job.objects.update(lost=1)  # Its worker was killed, so it gets a process as a precaution.
    environ = {"FIELD_APPS": jobs.__package__, "SCIENCE_LIBRARY": library, "OMP_NUM_THREADS": "2"}
    start_pool(POOL_TYPE=pool_type, environ=environ)
    assert finish(handle).output == {"cities": 2, "is_fork": is_fork}
    assert finish(jobs.count_apart.enqueue()).output == {"cities": 2, "is_fork": is_fork}
