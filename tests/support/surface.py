"""The recorded public surface, and the rule for what may leave it."""

import re

from tests.support.paths import ROOT

SURFACE = ROOT / "tests/release/formats/surface.txt"
CHANGELOG = ROOT / "docs/changelog.md"


def is_kept(line, now):
    """A call may come to require fewer arguments, and each other line has to stay."""
    name, _, count = line.partition(" requires ")
    if not count:
        return line in now
    return any(f"{name} requires {fewer}" in now for fewer in range(int(count) + 1))


def find_lost_names(released, now):
    """Return the names that the changelog must have, for the lines that ``now`` has lost.

    A lost module or class stands for all its members, and a function for its positional arguments.
    """
    kept = {path for line in now for path in _paths_to(line)}
    lost = (line for line in released if not is_kept(line, now))
    subjects = (re.split(r" (?:requires|takes argument|takes \*)", line)[0] for line in lost)
    return {
        next((path for path in paths if path not in kept), paths[-1])[-1]
        for paths in map(_paths_to, subjects)
    }


def _paths_to(line):
    words = tuple(re.split(r"[ .]", line.replace(" takes ", " ")))
    return [words[:length] for length in range(1, len(words) + 1)]


def is_named(name, changelog):
    """Return whether the newest section of ``changelog`` has ``name`` in backticks."""
    spans = re.findall(r"`([^`]+)`", changelog.split("\n## ")[1])
    whole = rf"(?<![\w-]){re.escape(name)}(?!(?<=\w)[\w-])"
    return any(re.search(whole, span) for span in spans)
