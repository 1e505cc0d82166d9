"""The job types that a process of its own must find. The tests declare theirs themselves."""

import os

from tests.release.option_pairs.options import OPTION_CASES

for name in ("own_process", "memory_limit"):
    OPTION_CASES[name].declare(without=os.environ["PAIRS_WAY"] == "without")
