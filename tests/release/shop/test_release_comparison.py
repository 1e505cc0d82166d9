"""The benchmark marks a row only if it is slower in repeated rounds."""

import pytest

from testproject.bench.releases.rounds import WORKING_TREE, Row
from testproject.bench.releases.situations import RATE


@pytest.mark.parametrize(
    ("unit", "figures", "is_marked"),
    [
        ("ms", [100], False),
        ("ms", [105, 105], False),
        ("ms", [105, 150, 150, 150], True),
        ("ms", [130, 130, 130], True),
        ("ms", [300, 100, 100], False),
        ("ms", [115, 115, 115], False),
        ("ms", [115, 125, 115, 125, 125], True),
        (RATE, [300], False),
        (RATE, [80, 0, 80], True),
    ],
)
def test_rounds_go_on_until_there_is_a_verdict(unit, figures, is_marked):
    row, left = Row("plain", unit), list(figures)
    row.measure(["old"], lambda version: left.pop(0) if version == WORKING_TREE else 100)
    assert (left, "WORSE" in row.format(["old"])) == ([], is_marked)
