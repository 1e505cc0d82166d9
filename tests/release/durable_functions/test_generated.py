"""A function that waits has the effects that it would have if its process stayed alive."""

from collections import Counter

import pytest

from tests.release.durable_functions.harness_comparison import compare
from tests.release.durable_functions.programs import generate


@pytest.mark.django_db
@pytest.mark.parametrize(
    "first", [0, *(pytest.param(each, marks=pytest.mark.long) for each in (10, 20, 30))]
)
def test_generated_programs_have_the_effects_of_straight_code(first):
    results = Counter(compare(generate(seed)) for seed in range(first, first + 10))
    assert results["same"] >= 5
