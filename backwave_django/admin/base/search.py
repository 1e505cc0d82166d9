"""The search in the list of jobs.

Names come from the settings, the registry and the pumps, never from a scan of the jobs.
"""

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
from backwave_django.core.celery_names import readable_job_name, stored_job_name
from backwave_django.core.errors import InvalidOption
from backwave_django.core.strings import is_storable, strip_invisible
from backwave_django.jobs.declare.registry import registry
from backwave_django.jobs.enqueue.about import normalize_about_query
from backwave_django.jobs.ids import parse_id_or_none
from backwave_django.models import Checkpoint, Job
lazy from backwave_django.core.lifecycle.checkpoints import WaitKind
lazy from backwave_django.monitor.jobs.short_ids import short_id_condition
lazy from backwave_django.monitor.owners import find_named_owner

#: More names than this make a drop-down useless; the search box still finds them.
MAX_CHOICES: Final = 500
_MAX_INLINED_IDS: Final = 500
_SAVED_TERM_PREFIX: Final = "backwave-search-"
_MAX_SAVED_TERMS: Final = 10


def save_search_term(request: HttpRequest, term: str) -> str:
    """Keep a search term in the session, and return the key that replaces it in URLs.

    The term may be an argument of a job, and servers write URLs to their logs.
    """
    key = _SAVED_TERM_PREFIX + token_hex(4)
    request.session[_SAVED_TERM_PREFIX] = [
        *request.session.get(_SAVED_TERM_PREFIX, ()),
        (key, term),
    ][-_MAX_SAVED_TERMS:]
    return key


def get_search_term(request: HttpRequest) -> str:
    """Return the search term that ``?q=`` contains or refers to.

    Raises ``InvalidOption`` if it refers to a saved term that has expired.
    """
    query = request.GET.get("q", "")
    if not query.startswith(_SAVED_TERM_PREFIX):
        return query
    saved_terms: dict[str, str] = dict(request.session.get(_SAVED_TERM_PREFIX, ()))
    if query not in saved_terms:
        raise InvalidOption(
            "q", query, _("this search has expired or belongs to another user: type it again")
        )
    return saved_terms[query]


def guess_filter_for_term(term: str) -> str:
    """Return the name of the filter that a search term looks like.

    That is ``"tag"``, ``"about"``, ``"owner"``, or ``""`` for none of them.
    """
    # A tag looks like ``customer=42``, and the row that a job is about like ``shop.order:42``.
    label, colon, _key = normalize_about_query(term).partition(":")
    is_row = colon and label in {model._meta.label_lower for model in apps.get_models()}  # noqa: SLF001 - documented
    # The name of a job type may look like a row too.
    is_about = is_row and registry.declared(strip_invisible(term)) is None
    is_tag = "=" in term
    # A unique key or the name of a wait may look like either, and the ordinary search finds those.
    if not (is_tag or is_about) or _job_ids_by_unique_key_or_wait(term).exists():
        return ""
    if is_tag:
        return "tag"
    if find_named_owner(term):
        # If jobs are about this owner too, their list links to the jobs that it owns.
        jobs = Job.objects.using(get_config().database)
        return "about" if jobs.filter(about=normalize_about_query(term)).exists() else "owner"
    return "about"


def search_term_condition(term: str) -> Q:
    """Return the condition for the jobs that a search term names.

    The term can be a shortened ID, part of a job type's name, a unique key, or the name of a wait.
    Types are looked up among the registered ones, so that the query only tests for equality.
    """
    named_ids = _job_ids_by_unique_key_or_wait(term)
    # A list of IDs lets the database use the primary key. If there are too many IDs for a list,
    # the jobs are so frequent that a scan soon finds them.
    ids = list(named_ids[: _MAX_INLINED_IDS + 1])
    by_key = Q(pk__in=ids if len(ids) <= _MAX_INLINED_IDS else named_ids)
    if by_id := short_id_condition(term):
        return by_id | by_key
    words = strip_invisible(term).lower().split()
    names = {name for name, _version in registry.payload_versions()}
    matching_types = {
        name
        for name in names
        if all(word.strip("*") in readable_job_name(name).lower() for word in words)
    }
    type_conditions = [
        Q(wire_name=name)
        for name in sorted(matching_types | {stored_job_name(strip_invisible(term), names)})
    ]
    if parse_id_or_none(term):  # The job of a Celery task is about the task's ID.
        by_key |= Q(about=strip_invisible(term))
    return reduce(or_, type_conditions[:MAX_CHOICES]) | by_key


def _job_ids_by_unique_key_or_wait(term: str) -> QuerySet[Job, UUID]:
    """Return the IDs of the jobs that have this unique key, or a wait of this name."""
    names = {term, strip_invisible(term)} if is_storable(term) else set()
    using = get_config().database
    keys = [kind.key(name) for kind in WaitKind for name in names]
    waiting = Checkpoint.objects.using(using).filter(name__in=keys).values_list("job_id", flat=True)
    keyed = Job.objects.using(using).filter(unique_key__in=names).values_list("pk", flat=True)
    return keyed.union(waiting, all=True)
