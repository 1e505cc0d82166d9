"""Finds the modules of the package ``tests`` that a test file needs, by reading their source."""

import re
import sys
from collections.abc import Iterator
from functools import cache
from pathlib import Path

#: A dotted name in an import or a string, and what a ``from`` statement imports from it.
_MENTION = re.compile(r"\b(tests(?:\.\w+)*)(?: import (\([^)]*\)|.*))?")


@cache
def find_needed_modules(name: str) -> frozenset[str]:
    """Return this module and all that it mentions, directly or not, with their conftest files.

    Modules that were not imported are not read, so call this after the collection.
    """
    needed, pending = set(), [name]
    while pending:
        name = pending.pop()
        if name not in needed:
            needed.add(name)
            pending += _find_mentions(name)
    return frozenset(needed)


@cache
def _find_mentions(name: str) -> frozenset[str]:
    mentions = set()
    if package := name.rpartition(".")[0]:
        mentions |= {package, f"{package}.conftest"}
    if path := getattr(sys.modules.get(name), "__file__", None):
        mentions.update(_iter_dotted_names(Path(path).read_text(encoding="utf-8")))
    return frozenset(mentions)


def _iter_dotted_names(source: str) -> Iterator[str]:
    for name, imported in _MENTION.findall(source):
        yield name
        yield from (f"{name}.{each}" for each in re.findall(r"\w+", imported))
