"""Search for a plan that catches a planted bug, and save it among those that CI runs."""

import argparse
import sys
from copy import replace

from tests.simulation.mutations.catalogue import MUTATIONS, catch, plan_path
from tests.simulation.scenarios import generate_plan


def main() -> None:
    by_name = {mutation.name: mutation for mutation in MUTATIONS}
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("name", choices=by_name, metavar="NAME")
    parser.add_argument("--seeds", type=int, default=5000, help="(default: 5000)")
    options = parser.parse_args()
    mutation = by_name[options.name]
    report = catch(mutation, map(generate_plan, range(options.seeds)))
    if report is None:
        sys.exit("No seed has caught it.")
    plan_path(mutation).write_text(replace(report.plan, broke=report.violated).to_json())


if __name__ == "__main__":
    main()
