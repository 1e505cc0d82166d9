import pytest

from tests.simulation.cluster.world import run_plan
from tests.simulation.mutations.catalogue import MUTATIONS, catch, plans_of_ci
from tests.simulation.mutations.driver import DRIVER, mutated, resolve_function
from tests.simulation.scenarios import generate_plan

pytestmark = pytest.mark.slow


def test_each_mutation_still_applies():
    for mutation in MUTATIONS:
        healthy = resolve_function(mutation.where).__code__
        with mutated(mutation):
            assert resolve_function(mutation.where).__code__ is not healthy


@pytest.mark.long
@pytest.mark.parametrize("mutation", MUTATIONS, ids=lambda mutation: mutation.name)
def test_mutation_is_caught(mutation):
    report = catch(mutation, plans_of_ci(mutation))
    assert report, f'run python -m {__package__} "{mutation.name}"'


@pytest.mark.long
def test_mutations_are_gone_afterwards():
    with mutated(DRIVER[0]):
        assert run_plan(generate_plan(0)).violated
    assert not run_plan(generate_plan(0)).violated
