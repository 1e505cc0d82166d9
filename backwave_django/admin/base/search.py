"""The search in the list of jobs.

Names come from the settings, the registry and the pumps, never from a scan of the jobs.
"""

from __future__ import annotations

from functools import reduce
from operator import or_
from typing import Final
from uuid import UUID

from django.apps import apps
from django.db.models import Q

from backwave_django.core.texts import trim
from backwave_django.jobs.declare.registry import registry
from backwave_django.jobs.enqueue.about import read_about

#: A shorter prefix of an id matches too many jobs to be useful.
SHORTEST_ID: Final = 6
_ID_DIGITS: Final = 32
#: More names than this make a drop-down useless; the search box still finds them.
MAX_CHOICES: Final = 500


def start_of_id(term: str) -> str:
    """Return the digits of a search term that is the beginning of an id; otherwise ``""``."""
    digits = trim(term).lower().replace("-", "")
    fits = SHORTEST_ID <= len(digits) < _ID_DIGITS and set(digits) <= set("0123456789abcdef")
    return digits if fits else ""


def condition_in(term: str) -> str:
    """Return ``tag`` or ``about`` if a search term is such a condition; otherwise ``""``."""
    if "=" in term:
        return "tag"
    label, colon, _key = read_about(term).partition(":")
    is_row = colon and label in {model._meta.label_lower for model in apps.get_models()}  # noqa: SLF001 - documented
    return "about" if is_row and registry.declared(trim(term)) is None else ""


def search(term: str) -> Q:
    """Return the condition for a search: the beginning of an id, or part of a type's name.

    Names are looked up among the registered types, so that the query only tests for equality.
    """
    if digits := start_of_id(term):
        first = UUID(hex=digits.ljust(_ID_DIGITS, "0"))
        last = UUID(hex=digits.ljust(_ID_DIGITS, "f"))
        return Q(pk__gte=first, pk__lte=last)
    words = trim(term).lower().split()
    names = {name for name, _version in registry.known()}
    found = {name for name in names if all(word.strip("*") in name.lower() for word in words)}
    exact = [Q(wire_name=name) for name in sorted(found | {trim(term)})]
    return reduce(or_, exact[:MAX_CHOICES])
