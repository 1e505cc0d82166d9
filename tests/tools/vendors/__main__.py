"""Measures what a vendor sees of jobs, with two workers on a private PostgreSQL.

The vendor is a local HTTP server that counts what it receives. The outage takes half an hour, and
each other situation up to four minutes. They mostly sleep, so several commands can run at once.
Exits with 1 if a figure misses its target.
"""

import argparse
import sys
from collections.abc import Callable, Iterator
from functools import partial

from tests.tools.vendors import rates
from tests.tools.vendors.figures import Figure
from tests.tools.vendors.outage import measure_outage
from tests.tools.vendors.site import BASELINE, Site, open_site

type Situations = dict[str, Callable[[Site], Iterator[Figure]]]

WITH_BASELINE: Situations = {
    "outage": measure_outage,
    "tokens": rates.measure_tokens,
    "quick-calls": partial(rates.measure_calls, seconds=0.05),
    "slow-calls": partial(rates.measure_calls, seconds=0.3),
}
SITUATIONS: Situations = WITH_BASELINE | {
    "loop": rates.measure_start_beside_loop,
    "token-loops": rates.measure_start_beside_token_loops,
    "old-worker-beside-loop": rates.measure_old_worker_beside_loop,
    "old-worker-in-hold": rates.measure_old_worker_in_hold,
}


def main() -> None:
    parser = argparse.ArgumentParser("python -m tests.tools.vendors", description=__doc__)
    parser.add_argument("situations", nargs="*", choices=SITUATIONS, help="default: all")
    parser.add_argument("--baseline", action="store_true", help=f"run the recipes of {BASELINE}")
    options = parser.parse_args()
    available = WITH_BASELINE if options.baseline else SITUATIONS
    if not set(options.situations) <= set(available):
        parser.error(f"only these have a baseline: {', '.join(available)}")
    has_missed = False
    for name in options.situations or available:
        with open_site(is_baseline=options.baseline) as site:
            for figure in available[name](site):
                print(f"{name:23} {figure}", flush=True)  # noqa: T201
                has_missed |= not figure.is_on_target
    sys.exit(has_missed)


if __name__ == "__main__":
    main()
