"""The search in the list of jobs.

Names come from the settings, the registry and the pumps, never from a scan of the jobs.
"""

import re
from functools import reduce
from operator import or_
from secrets import token_hex
from typing import Final
from uuid import UUID

from django.apps import apps
from django.db.models import Q, QuerySet
from django.http import HttpRequest
from django.utils.translation import gettext as _

from backwave_django.conf import get_config
from backwave_django.core.errors import InvalidOption
from backwave_django.core.lifecycle.checkpoints import WaitKind
from backwave_django.core.texts import is_storable, trim
from backwave_django.jobs.declare.registry import registry
from backwave_django.jobs.enqueue.about import read_about
from backwave_django.jobs.ids import as_id
from backwave_django.models import Checkpoint, Job

#: A shorter prefix of an id matches too many jobs to be useful.
SHORTEST_ID: Final = 6
_ID_DIGITS: Final = 32
#: The end of an ID as the list shortens it: ``01a2c06f…9c89``.
_END_OF_ID: Final = re.compile(r"(?i)(?:…|\.{3})([0-9a-f]{0,12})$")
#: More names than this make a drop-down useless; the search box still finds them.
MAX_CHOICES: Final = 500
_MOST_LISTED: Final = 500
_KEPT: Final = "backwave-search-"
_MOST_KEPT: Final = 10


def keep_term(request: HttpRequest, term: str) -> str:
    """Keep a search term in the session, and return the key that replaces it in URLs.

    The term may be an argument of a job, and servers write URLs to their logs.
    """
    key = _KEPT + token_hex(4)
    request.session[_KEPT] = [*request.session.get(_KEPT, ()), (key, term)][-_MOST_KEPT:]
    return key


def term_of(request: HttpRequest) -> str:
    """Return the search term that ``?q=`` gives or refers to. Raises InvalidOption if expired."""
    text = request.GET.get("q", "")
    if not text.startswith(_KEPT):
        return text
    kept: dict[str, str] = dict(request.session.get(_KEPT, ()))
    if text not in kept:
        raise InvalidOption("q", text, _("this search is old or somebody else's: type it again"))
    return kept[text]


def start_of_id(term: str) -> str:
    """Return the hex digits of a term that could be the start of a job's ID; otherwise ``""``."""
    digits = _END_OF_ID.sub("", trim(term)).lower().replace("-", "")
    fits = SHORTEST_ID <= len(digits) < _ID_DIGITS and set(digits) <= set("0123456789abcdef")
    return digits if fits else ""


def condition_in(term: str) -> str:
    """Return the filter that a search term looks like: ``"tag"``, ``"about"`` or ``""`` (none)."""
    label, colon, _key = read_about(term).partition(":")
    is_row = colon and label in {model._meta.label_lower for model in apps.get_models()}  # noqa: SLF001 - documented
    is_about = is_row and registry.declared(trim(term)) is None
    condition = "tag" if "=" in term else "about" if is_about else ""
    return "" if not condition or _named_exactly(term).exists() else condition


def search(term: str) -> Q:
    """Return the condition for the jobs that a search term names.

    The term can be a shortened ID, part of a job type's name, a unique key, or the name of a wait.
    Types are looked up among the registered ones, so that the query only tests for equality.
    """
    named = _named_exactly(term)
    # A list of IDs lets the database use the primary key. A scan soon finds more frequent jobs.
    ids = list(named[: _MOST_LISTED + 1])
    by_name = Q(pk__in=ids if len(ids) <= _MOST_LISTED else named)
    if digits := start_of_id(term):
        first = UUID(hex=digits.ljust(_ID_DIGITS, "0"))
        last = UUID(hex=digits.ljust(_ID_DIGITS, "f"))
        end = _END_OF_ID.search(trim(term))
        has_end = Q(id__endswith=end[1].lower()) if end else Q()
        return (Q(pk__gte=first, pk__lte=last) & has_end) | by_name
    words = trim(term).lower().split()
    names = {name for name, _version in registry.known()}
    found = {name for name in names if all(word.strip("*") in name.lower() for word in words)}
    exact = [Q(wire_name=name) for name in sorted(found | {trim(term)})]
    if as_id(term):  # The job of a Celery task is about the task's ID.
        by_name |= Q(about=trim(term))
    return reduce(or_, exact[:MAX_CHOICES]) | by_name


def _named_exactly(term: str) -> QuerySet[Job, UUID]:
    """Return the IDs of the jobs that have this unique key, or a wait of this name."""
    names, using = {term, trim(term)} if is_storable(term) else set(), get_config().database
    keys = [kind.key(name) for kind in WaitKind for name in names]
    waiting = Checkpoint.objects.using(using).filter(name__in=keys).values_list("job_id", flat=True)
    keyed = Job.objects.using(using).filter(unique_key__in=names).values_list("pk", flat=True)
    return keyed.union(waiting, all=True)
