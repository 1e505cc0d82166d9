"""Compare generated durable functions with uninterrupted runs of the same code.

Each program runs in a harness, over virtual time. With ``--pumps``, all run at the same time on
real pumps, which are killed meanwhile. ``DATABASE_URL`` may name an empty database.
"""

import argparse
import os
import sys
from collections import Counter
from importlib import import_module
from tempfile import TemporaryDirectory

import django
from django.core.management import call_command


def main():
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--programs", type=int, default=1000)
    parser.add_argument("--first-seed", type=int, default=0)
    parser.add_argument("--pumps", action="store_true")
    parser.add_argument("--kills", type=int, default=2)
    options = parser.parse_args()
    seeds = range(options.first_seed, options.first_seed + options.programs)
    with TemporaryDirectory() as folder:
        os.environ |= {
            "DJANGO_SETTINGS_MODULE": "tests.release.durable_functions.settings",
            "SHOP_VAR_DIR": folder,
        }
        django.setup()
        call_command("migrate", verbosity=0)
        if options.pumps:
            comparison = import_module("tests.release.durable_functions.pump_comparison")
            results = comparison.compare_on_pumps(seeds, folder, kills=options.kills)
        else:
            results = Counter(map(compare, seeds))
    sys.stdout.write(f"{dict(results)}\n")
    return bool(results["different"])


def compare(seed):
    program = import_module("tests.release.durable_functions.programs").generate(seed)
    try:
        return import_module("tests.release.durable_functions.harness_comparison").compare(program)
    except AssertionError as error:
        sys.stdout.write(f"seed {seed}\n{error}\n")
        return "different"


if __name__ == "__main__":
    sys.exit(main())
