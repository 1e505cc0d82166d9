"""The search in the list of jobs.

Names come from the settings, the registry and the pumps, never from a scan of the jobs.
"""

from __future__ import annotations

from functools import reduce
from operator import or_
from typing import Final
from uuid import UUID

from django.apps import apps
from django.db.models import Q, QuerySet

from backwave_django.conf import get_config
from backwave_django.core.lifecycle.checkpoints import WaitKind
from backwave_django.core.texts import is_storable, trim
from backwave_django.jobs.declare.registry import registry
from backwave_django.jobs.enqueue.about import read_about
from backwave_django.models import Checkpoint, Job

#: A shorter prefix of an id matches too many jobs to be useful.
SHORTEST_ID: Final = 6
_ID_DIGITS: Final = 32
#: More names than this make a drop-down useless; the search box still finds them.
MAX_CHOICES: Final = 500
_MOST_LISTED: Final = 500


def start_of_id(term: str) -> str:
    """Return the digits of a search term that is the beginning of an id; otherwise ``""``."""
    digits = trim(term).lower().replace("-", "")
    fits = SHORTEST_ID <= len(digits) < _ID_DIGITS and set(digits) <= set("0123456789abcdef")
    return digits if fits else ""


def condition_in(term: str) -> str:
    """Return ``tag`` or ``about`` if a search term is such a condition; otherwise ``""``."""
    label, colon, _key = read_about(term).partition(":")
    is_row = colon and label in {model._meta.label_lower for model in apps.get_models()}  # noqa: SLF001 - documented
    is_about = is_row and registry.declared(trim(term)) is None
    condition = "tag" if "=" in term else "about" if is_about else ""
    return "" if not condition or _named_exactly(term).exists() else condition


def search(term: str) -> Q:
    """Return the condition for a search.

    It finds the beginning of an id, part of a type's name, a unique key, and the name of a wait.
    Types are looked up among the registered ones, so that the query only tests for equality.
    """
    named = _named_exactly(term)
    # A list lets the database use the primary key. Jobs that are this many turn up anyway.
    ids = list(named[: _MOST_LISTED + 1])
    by_name = Q(pk__in=ids if len(ids) <= _MOST_LISTED else named)
    if digits := start_of_id(term):
        first = UUID(hex=digits.ljust(_ID_DIGITS, "0"))
        last = UUID(hex=digits.ljust(_ID_DIGITS, "f"))
        return Q(pk__gte=first, pk__lte=last) | by_name
    words = trim(term).lower().split()
    names = {name for name, _version in registry.known()}
    found = {name for name in names if all(word.strip("*") in name.lower() for word in words)}
    exact = [Q(wire_name=name) for name in sorted(found | {trim(term)})]
    return reduce(or_, exact[:MAX_CHOICES]) | by_name


def _named_exactly(term: str) -> QuerySet[Job, UUID]:
    """Return the IDs of the jobs that have this unique key, or a wait of this name."""
    names, using = {term, trim(term)} if is_storable(term) else set(), get_config().database
    keys = [kind.key(name) for kind in WaitKind for name in names]
    waiting = Checkpoint.objects.using(using).filter(name__in=keys).values_list("job_id", flat=True)
    keyed = Job.objects.using(using).filter(unique_key__in=names).values_list("pk", flat=True)
    return keyed.union(waiting, all=True)
