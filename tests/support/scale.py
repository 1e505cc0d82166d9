"""``TEST_SCALE=10`` makes each search ten times as large. Pass ``--timeout=0`` with it."""

import os

SCALE = int(os.environ.get("TEST_SCALE", "1"))
#: Searches that repeat the same few examples in each run try new ones when they are scaled.
IS_SCALED = SCALE > 1
