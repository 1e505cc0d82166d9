"""Reads which jobs of a list an action is about: those that are ticked, or all that match.

The confirmation page for all matches carries the IDs of the jobs that it has counted. The action
then takes only those of them that still match, whatever else has come to match meanwhile.
"""

from base64 import urlsafe_b64decode, urlsafe_b64encode
from collections import Counter
from collections.abc import Iterable
from datetime import datetime
from itertools import islice
from typing import Any, Final
from uuid import UUID

from django.contrib.admin.helpers import ACTION_CHECKBOX_NAME
from django.db.models import Q, QuerySet
from django.http import HttpRequest
from django.utils.http import urlencode
from django.utils.translation import gettext as _

from backwave_django import monitor, operations
from backwave_django.admin.base.pages import ReadOnlyAdmin
from backwave_django.admin.base.permissions import can_view_sensitive_data, has_perm
from backwave_django.admin.base.search import get_search_term, search_term_condition
from backwave_django.admin.jobs import selection
from backwave_django.admin.jobs.changelist import parse_job_conditions
from backwave_django.admin.jobs.selection import MAX_LISTED, SEARCH_FILTER_KEY, JobSelection
from backwave_django.admin.jobs.unaffected import MoveProgress, move_skips, run_now_skips
from backwave_django.core import bounds
from backwave_django.core.errors import UsageError
from backwave_django.jobs.ids import parse_id_or_none
from backwave_django.models import Job
from backwave_django.monitor.database import statement_timeout
from backwave_django.store.dismissals import IS_DISMISSED

#: The form fields that select all matching jobs, and the time at which they were selected.
SELECT_ALL_FIELD: Final = "everything"
AS_OF_FIELD: Final = "as_of"
#: The IDs of the counted jobs. They share one field, because Django accepts only 1,000 fields.
COUNTED_FIELD: Final = "counted"
#: This field is present if more jobs matched than were counted.
MORE_FIELD: Final = "more"
#: The Failures page sends this field, so that the action redirects back there.
FROM_FAILURES_FIELD: Final = "from_failures"
_ID_BYTES: Final = 16


def read_selection(
    admin: ReadOnlyAdmin, request: HttpRequest, action: str, *, now: datetime
) -> JobSelection:
    """Return the jobs that a POST to the list has chosen for an action.

    Raises ``UsageError`` if they cannot be chosen like that, and ``StatementTimeout``.
    """
    if SELECT_ALL_FIELD in request.POST:
        return _select_all_matching(admin, request, action, now=now)
    return _select_ticked_jobs(admin, request)


def _select_ticked_jobs(admin: ReadOnlyAdmin, request: HttpRequest) -> JobSelection:
    ids = {parse_id_or_none(text) for text in request.POST.getlist(ACTION_CHECKBOX_NAME)}
    rows = admin.get_queryset(request).filter(
        pk__in=[job_id for job_id in ids if job_id is not None]
    )
    jobs = list(rows[: bounds.MAX_BATCH + 1])
    if not jobs and ids - {None}:
        raise UsageError(_("the selected jobs no longer exist"))
    if not 1 <= len(jobs) <= bounds.MAX_BATCH:
        raise UsageError(_("choose 1 to %(most)d jobs") % {"most": bounds.MAX_BATCH})
    hidden_fields = tuple((ACTION_CHECKBOX_NAME, str(job.pk)) for job in jobs)
    return JobSelection.from_jobs(
        jobs,
        back_url=request.get_full_path(),
        hidden=hidden_fields,
        dropped_count=len(ids - {None}) - len(jobs),
        **_view_permissions(request),
    )


def _select_all_matching(
    admin: ReadOnlyAdmin, request: HttpRequest, action: str, *, now: datetime
) -> JobSelection:
    """Return the jobs that the list shows and the action applies to.

    This runs twice. For the confirmation page, it counts the matching jobs, and puts their IDs and
    the time into hidden fields. When that page is submitted, it takes only the ``confirmed`` IDs
    that still match, and evaluates conditions such as an age as of that earlier time.
    """
    as_of = now
    if text := request.POST.get(AS_OF_FIELD):
        as_of = min(now, monitor.parse_datetime_or_age(text, option=AS_OF_FIELD, now=now))
    conditions = parse_job_conditions(request, now=as_of)
    rows, filters = _apply_name_search(admin.get_queryset(request), request, conditions)
    options: dict[str, Any] = {
        "states": operations.target_states(action, conditions.state),
        "jobs": rows,
    }
    confirmed = _decode_ids(request.POST[COUNTED_FIELD]) if COUNTED_FIELD in request.POST else None
    move_progress = MoveProgress(request) if action == "move" else None
    # For a move, the page guesses the unchanged jobs from the user's previous move. That guess must
    # not apply to a confirmed move, which may have other values.
    without = _match_unchanged_jobs(action, move_progress if confirmed is None else None, now=now)
    matching = monitor.MatchingJobs(conditions, **options, without=without)
    # Before the requeue of a failure, the page warns if its jobs have different error messages.
    reads_messages = (
        action == "requeue" and "fingerprint" in filters and can_view_sensitive_data(request)
    )
    # One job more than the maximum is read, to find out whether more match.
    most = selection.MAX_JOBS_PER_ACTION
    counting: dict[str, Any] = {
        "count": most + 1,
        "among": confirmed,
        "is_timed": True,
        "messages": reads_messages,
    }
    with statement_timeout():
        found = matching.count_jobs(**counting)
        # A requeue counts the dismissed jobs that it will skip, unless they crowd other jobs out.
        is_crowded = len(found) > most and any(kind.is_dismissed for kind in found.values())
        omits_dismissed = action == "requeue" and is_crowded
        if omits_dismissed:
            matching = monitor.MatchingJobs(conditions, **options, without=IS_DISMISSED)
            found = matching.count_jobs(**counting)
    counted = dict(islice(found.items(), most))
    has_more = len(found) > most or MORE_FIELD in request.POST
    hidden_fields = [
        (SELECT_ALL_FIELD, "1"),
        (AS_OF_FIELD, as_of.isoformat()),
        (COUNTED_FIELD, _encode_ids(counted)),
    ]
    if has_more:
        hidden_fields.append((MORE_FIELD, "1"))
    back_url = request.get_full_path()
    if FROM_FAILURES_FIELD in request.POST and has_perm(request, "view_failuregroup"):
        hidden_fields.append((FROM_FAILURES_FIELD, "1"))
        back_url = _build_failures_url(admin, owner=filters.get("owner"))
    return JobSelection(
        jobs=[
            Job(pk=job_id, wire_name=kind.wire_name, queue=kind.queue, state=kind.state)
            for job_id, kind in islice(counted.items(), MAX_LISTED)
        ],
        kinds=Counter(counted.values()),
        job_ids=list(counted),
        back_url=back_url,
        hidden=hidden_fields,
        selection=matching,
        filter_values=filters,
        has_more=has_more,
        dropped_count=0 if confirmed is None else len(confirmed) - len(counted),
        omits_dismissed=omits_dismissed,
        move_progress=move_progress,
        **_view_permissions(request),
    )


def _match_unchanged_jobs(action: str, move: MoveProgress | None, *, now: datetime) -> Q | None:
    """Match the jobs that an action would not change.

    Unless those are left out, a user who repeats the action gets the same first jobs each time.
    """
    if action == "run_now":
        return run_now_skips(now=now)
    if action == "dismiss":
        return IS_DISMISSED
    return move_skips(**move.values) if move and move.values else None


def _build_failures_url(admin: ReadOnlyAdmin, *, owner: str | None) -> str:
    url = admin.url("changelist", model="failuregroup")
    return url if owner is None else f"{url}?{urlencode({'owner': owner})}"


def _apply_name_search(
    rows: QuerySet[Job], request: HttpRequest, conditions: monitor.JobConditions
) -> tuple[QuerySet[Job], dict[str, str]]:
    """Filter ``rows`` by the term in the search box, unless ``conditions`` already do that.

    Also returns the text of each filter by its name, including the search.
    """
    # For users who may search arguments, the conditions already include the search term.
    if conditions.named is None and (term := get_search_term(request).strip()):
        return rows.filter(search_term_condition(term)), {
            **conditions.texts,
            SEARCH_FILTER_KEY: term,
        }
    return rows, dict(conditions.texts)


def _encode_ids(job_ids: Iterable[UUID]) -> str:
    return urlsafe_b64encode(b"".join(job_id.bytes for job_id in job_ids)).decode()


def _decode_ids(text: str) -> list[UUID]:
    try:
        data = urlsafe_b64decode(text)
        starts = range(0, len(data), _ID_BYTES)
        return list(dict.fromkeys(UUID(bytes=data[start : start + _ID_BYTES]) for start in starts))
    except ValueError:
        raise UsageError(_("the form is damaged: choose the action again")) from None


def _view_permissions(request: HttpRequest) -> dict[str, Any]:
    return {
        "sees_queues": has_perm(request, "view_queue"),
        "sees_arguments": can_view_sensitive_data(request),
        "sees_schedules": has_perm(request, "view_schedule"),
    }
