"""Generated workloads keep every rule. ``TEST_SCALE`` adds workloads that differ in each run."""

import pytest

from tests.release.start_order.checker import assert_order
from tests.release.start_order.generator import generate
from tests.release.start_order.log import starts_in
from tests.release.start_order.runner import run
from tests.release.start_order.workloads import SECOND
from tests.support.scale import IS_SCALED, SCALE
from tests.support.store.floors import WITH_FLOORS

pytestmark = [
    pytest.mark.django_db(transaction=True),
]


@pytest.fixture
def first_seed(seed: int) -> int:
    return seed if IS_SCALED else 0


def check(workload, **options):
    log = run(workload, **options)
    assert starts_in(log)
    assert_order(workload, log)


@pytest.mark.parametrize("number", range(SCALE))
@pytest.mark.parametrize(
    ("customers", "seconds"),
    [pytest.param(1, 4, marks=pytest.mark.long), (30, 4), (5_000, 1)],
)
def test_short_workload_keeps_the_order(first_seed, number, customers, seconds):
    seed = first_seed + number + customers
    check(generate(seed, customers=customers, blocked=600, lasts_for=seconds * SECOND))


@pytest.mark.database("postgresql")
@pytest.mark.parametrize(
    "number", [0, *(pytest.param(n, marks=pytest.mark.long) for n in range(1, 4 * SCALE))]
)
@pytest.mark.parametrize(("customers", "blocked"), [(3, 0), (30, 600)])
def test_workload_keeps_the_order_with_floors(first_seed, number, customers, blocked):
    seed = first_seed + number + customers
    workload = generate(seed, customers=customers, blocked=blocked, lasts_for=4 * SECOND)
    check(workload, tuning=WITH_FLOORS)


@pytest.mark.long
@pytest.mark.timeout(600)
@pytest.mark.parametrize("number", range(4 * SCALE))
@pytest.mark.parametrize(
    ("customers", "blocked", "seconds"),
    [(1, 0, 20), (8, 0, 20), (300, 20_000, 12), (5_000, 2_000, 5)],
)
def test_long_workload_keeps_the_order(first_seed, number, customers, blocked, seconds):
    seed = first_seed + 100 * number + customers + 1
    check(generate(seed, customers=customers, blocked=blocked, lasts_for=seconds * SECOND))


@pytest.mark.long
def test_share_with_thousands_of_blocked_jobs_still_gets_its_turns():
    check(generate(301, customers=300, blocked=20_000, lasts_for=3 * SECOND))
