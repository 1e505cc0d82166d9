"""A function that waits has the effects that it would have if its process stayed alive."""

from collections import Counter

import pytest

from tests.system.durable_functions.harness_comparison import compare
from tests.system.durable_functions.programs import generate

pytestmark = pytest.mark.cost("slow")


@pytest.mark.django_db
@pytest.mark.parametrize("first", range(0, 40, 10))
def test_generated_programs_have_the_effects_of_straight_code(first):
    results = Counter(compare(generate(seed)) for seed in range(first, first + 10))
    assert results["same"] >= 5
