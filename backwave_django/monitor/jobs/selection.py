"""Counts and reads the jobs that match a user's ``conditions``.

``MatchingJobs`` selects the jobs for bulk actions, for their previews, and for ``find_jobs``.
"""

from collections.abc import Collection, Iterable, Iterator, Mapping, Sequence
from datetime import datetime
from functools import reduce
from itertools import chain, islice
from math import inf
from operator import attrgetter, or_
from time import monotonic  # noqa: TID251 - A search has a time limit.
from typing import Any, Final, NamedTuple
from uuid import UUID

from django.db.models import Case, F, OuterRef, Q, QuerySet, Value, When
from django.db.models.functions import Coalesce
from django.utils.translation import gettext as _
from msgspec.structs import replace

from backwave_django.conf import get_config
from backwave_django.core import bounds
from backwave_django.core.errors import InvalidOption
from backwave_django.core.lifecycle.states import JobState
from backwave_django.jobs.declare.registry import registry
from backwave_django.jobs.ports import PageRequest
from backwave_django.jobs.runtime.carried import tenant_tags
from backwave_django.jobs.tags import CARRY_TAG_PREFIX
from backwave_django.logs import warn_once
from backwave_django.models import Dependency, Job, Schedule
from backwave_django.monitor.database import TIMEOUT_SECONDS
from backwave_django.monitor.jobs.checkpoints import has_saved_progress_condition
from backwave_django.monitor.jobs.conditions import JobConditions
from backwave_django.monitor.jobs.filters import (
    SEARCH,
    SINCE,
    UNTIL,
    has_rows_condition,
    tag_condition,
)
from backwave_django.monitor.messages import (
    last_error_expression,
    mask_quoted_secrets,
    normalize_error_message,
    secret_payload_expression,
)
from backwave_django.store.dismissals import IS_DISMISSED
from backwave_django.store.reads.job_order import START_ORDER_COLUMNS
from backwave_django.store.reads.pagination import (
    Segment,
    force_indexes,
    iter_row_batches,
    scan_in_bounded_ranges,
)
from backwave_django.store.reads.querysets import stream_rows
from backwave_django.store.sql.time_limits import StatementTimeout

#: The columns that pagination needs, and those that users see.
_LOADED_COLUMNS: Final = (
    *START_ORDER_COLUMNS,
    "queue",
    "limit_key",
    "terminal_at",
    "wire_name",
    "state",
)
_MAX_TENANTS_SHOWN: Final = 10
#: How many jobs one statement of a list scans for conditions that no index serves.
MAX_JOBS_SCANNED_PER_STATEMENT: Final = 20_000
#: How long one request of a list searches.
SEARCH_SECONDS: Final = 1.8
#: How many jobs a statement searches for a text or a message.
SEARCH_BATCH_SIZE: Final = 5_000
#: The same in ``find_jobs``, whose statements need not fit into the time limit of an admin page.
#: It applies only with a ``state`` and no ``page``. Otherwise, ``find_jobs`` walks the jobs by ID.
_UNTIMED_SEARCH_BATCH_SIZE: Final = 50_000


def _format_tenant_list(tenants: Sequence[str]) -> str:
    labels = [tenant or _("the public schema") for tenant in tenants[:_MAX_TENANTS_SHOWN]]
    return "; ".join([*labels, "…"] if len(tenants) > _MAX_TENANTS_SHOWN else labels)


def describe_selected_tenants(tenants: Sequence[str]) -> str:
    """Return a note that names the tenants of the selected jobs, or ``""`` if there are none."""
    text = _("Each tenant has its own row with this key. These jobs belong to: %(tenants)s.")
    return text % {"tenants": _format_tenant_list(tenants)} if any(tenants) else ""


def _describe_unselected_names(job_type_filter: str) -> str:
    """Return a note if jobs of the selected types are also stored under other names, or ``""``.

    A renamed job type keeps its old names as aliases. The filter is a name, or a prefix and ``*``.
    """
    prefix = job_type_filter.removesuffix("*")
    other_names = set[str]()
    is_prefix = prefix != job_type_filter
    for job_type in registry.all():
        names = {job_type.wire_name, *job_type.aliases}
        selected = {name for name in names if name.startswith(prefix)} if is_prefix else {prefix}
        if names & selected:
            other_names |= names - selected
    jobs = Job.objects.using(get_config().database).order_by("wire_name").values("wire_name")
    # Given an equality, the planner may scan the table instead of the index of types.
    stored = [name for name in other_names if jobs.filter(wire_name__range=(name, name)).first()]
    text = _(
        "A job type was renamed, and this leaves out the jobs that are stored under its other "
        "names. Select those separately: %(names)s."
    )
    return text % {"names": ", ".join(sorted(stored))} if stored else ""


def filter_jobs_ended_by(job_ids: Sequence[UUID], at: datetime) -> Iterator[UUID]:
    """Yield the jobs among ``job_ids`` that had ended by ``at``, and were not requeued since."""
    jobs = Job.objects.using(get_config().database).filter(terminal_at__lte=at)
    for start in range(0, len(job_ids), bounds.MAX_BATCH):
        batch = job_ids[start : start + bounds.MAX_BATCH]
        ended_ids = set(jobs.filter(pk__in=batch).values_list("pk", flat=True))
        yield from (job_id for job_id in batch if job_id in ended_ids)


class JobCountKey(NamedTuple):
    """The properties by which selected jobs are grouped and counted for a preview."""

    wire_name: str
    queue: str
    state: str
    is_parent: bool = False
    has_key: bool = False
    #: The normalized error message, if it was read. Sensitive.
    message: str = ""
    has_saved: bool = False
    has_schedule: bool = False
    has_at_most_once: bool = False
    has_workflow: bool = False
    has_owner: bool = False
    is_dismissed: bool = False


#: The properties of jobs by their IDs, in the order in which an action takes them.
type CountedJobs = dict[UUID, JobCountKey]
_COUNTED_COLUMNS: Final = ("pk", "quoted_payload", *JobCountKey._fields)


def _build_count_annotations(*, messages: bool) -> dict[str, Any]:
    """Return the computed fields of ``JobCountKey``, and the payload for masking its message."""
    return {
        "is_parent": has_rows_condition(Dependency.objects.filter(parent_id=OuterRef("pk"))),
        "has_key": Q(unique_key__isnull=False),
        "message": last_error_expression("message") if messages else Value(""),
        "quoted_payload": secret_payload_expression() if messages else Value(""),
        "has_saved": has_saved_progress_condition(),
        "has_schedule": Q(schedule__isnull=False),
        "has_at_most_once": F("at_most_once"),
        "has_workflow": Q(workflow__isnull=False),
        "has_owner": Q(owner__isnull=False),
        "is_dismissed": IS_DISMISSED,
    }


#: The order in which jobs pass through the states, so that no job slips past an action. The sort
#: moves ``AWAITING`` to the front, and leaves the others as they are declared.
_STATES_IN_ORDER: Final = sorted(JobState, key=lambda state: state is not JobState.AWAITING)


def _position_for_actions(job: Any) -> tuple[object, ...]:
    """Return a sort key that orders jobs as the segments of ``MatchingJobs`` do."""
    rank = _STATES_IN_ORDER.index(job.state)
    if job.state == JobState.AWAITING:
        return rank, -job.id.int  # IDs grow with time, so the newest job comes first.
    if job.state == JobState.SCHEDULED:
        key = job.limit_key or ""
        # Jobs with a limit key have an index of their own, which is read second.
        return rank, bool(key), job.queue, key, job.priority, job.due_at
    return rank, job.terminal_at


class MatchingJobs:
    """The jobs that meet the conditions ``wanted`` and are in one of ``states``.

    ``jobs`` limits them to the rows that the user may see, by default those of the current tenant.
    ``ids`` and ``count_jobs`` leave out jobs that were enqueued or ended after
    ``wanted.now``, so that the selection does not grow during an action. They also leave out
    the jobs that match ``without``.

    Jobs that wait for others come first, the newest first, so that cancelling a parent neither
    releases nor ends a selected job before its turn. Ended jobs come oldest first, so that parents
    are requeued before their dependents.

    Raises ``InvalidOption`` if ``about`` selects the jobs of different rows in several tenants.
    """

    def __init__(
        self,
        wanted: JobConditions,
        *,
        states: Collection[JobState],
        jobs: QuerySet[Job] | None = None,
        without: Q | None = None,
        search_batch_size: int = SEARCH_BATCH_SIZE,
    ) -> None:
        tenants = wanted.tenants_matching_about()
        if len(tenants) > 1:
            hint = _(
                "each tenant has its own row with this key, and the jobs belong to: %(tenants)s. "
                "Add one of these tags as a condition, work in that tenant, or choose jobs by ID"
            )
            about = wanted.texts["about"]
            raise InvalidOption("about", about, hint % {"tenants": _format_tenant_list(tenants)})
        #: The note that names the jobs' tenant, if the user may have meant another one.
        self.tenant_note = (
            "" if wanted.texts.get("tag") in tenants else describe_selected_tenants(tenants)
        )
        if jobs is None:
            jobs = filter_by_current_tenant(
                Job.objects.using(get_config().database).only(*_LOADED_COLUMNS)
            )
        selected_states = states if wanted.state is None else {wanted.state} & set(states)
        self._is_eligible = Q(created_at__lte=wanted.now) & ~Q(terminal_at__gt=wanted.now)
        if without:
            self._is_eligible &= ~without
        self._states = selected_states
        self.wanted = wanted
        self.now = wanted.now
        self._visible_jobs = jobs
        self._search_filter = wanted.search_filter()
        self._search_batch_size = search_batch_size
        self._querysets_with_segments = [
            (
                jobs.filter(wanted.to_q_for_state(state)),
                replace(segment, descending=state is JobState.AWAITING),
            )
            for state in _STATES_IN_ORDER
            if state in selected_states
            for segment in wanted.segments_for_state(state)
        ]

    @property
    def skipped_masked_arguments(self) -> set[str]:
        """The names of the masked arguments that the search has skipped so far."""
        return self._search_filter.skipped if self._search_filter else set()

    def describe_unselected_names(self) -> str:
        """Return a note if the ``type`` condition misses jobs of a renamed type, or ``""``."""
        text = self.wanted.texts.get("type")
        return _describe_unselected_names(text) if text else ""

    def count_jobs(
        self,
        *,
        count: int,
        among: Sequence[UUID] | None = None,
        is_timed: bool = False,
        messages: bool = False,
    ) -> CountedJobs:
        """Return the first ``count`` selected jobs, each with the properties to count it by.

        ``among`` limits them to these IDs, in this order. Without it, this takes a constant number
        of statements, except in a text search. With ``is_timed``, such a search raises
        ``StatementTimeout`` if it is slow. A search ``among`` given IDs has no overall time limit.

        With ``messages``, the properties include the error message.
        """
        annotations = _build_count_annotations(messages=messages)
        deadline = monotonic() + TIMEOUT_SECONDS if is_timed else inf
        counted: CountedJobs = {}
        rows: Iterable[Sequence[Any]]
        if among is None:
            rows = self._iter_counted_rows(count, annotations, until=deadline)
        else:
            rows = islice(self._iter_rows_among(among, _COUNTED_COLUMNS, annotations), count)
        for job_id, payload, *values in rows:
            kind = JobCountKey(*values)
            if messages:
                text = mask_quoted_secrets(kind.message, wire_name=kind.wire_name, payload=payload)
                kind = kind._replace(message=normalize_error_message(text))
            counted[job_id] = kind
        return counted

    def _iter_counted_rows(
        self, count: int, annotations: Mapping[str, Any], *, until: float
    ) -> Iterator[Sequence[Any]]:
        """Yield the ``_COUNTED_COLUMNS`` of up to ``count`` jobs."""
        for rows, segment in self._querysets_with_segments:
            if count <= 0:
                break
            if self._search_filter is None:
                order = segment.order_by_columns(backwards=False)
                limited_rows = (
                    rows.filter(self._is_eligible, segment.condition)
                    .annotate(**annotations)
                    .order_by(*order)[:count]
                )
                with force_indexes(rows, segment):
                    value_rows = list(limited_rows.values_list(*_COUNTED_COLUMNS))
            else:
                matches = self._iter_search_matches(rows, segment, until=until, **annotations)
                value_rows = list(map(attrgetter(*_COUNTED_COLUMNS), islice(matches, count)))
            count -= len(value_rows)
            yield from value_rows

    def ids_among(self, job_ids: Sequence[UUID], *, without: Q | None = None) -> Iterator[UUID]:
        """Yield those of ``job_ids`` that are selected and do not match ``without``, in order.

        The jobs are read lazily, so the caller may change one batch before the next is read.
        """
        # ``state`` is only a filler: for a single column, ``attrgetter`` would return no tuple.
        rows = self._iter_rows_among(job_ids, ("pk", "state"), {}, without=without)
        return (job_id for job_id, _state in rows)

    def _iter_rows_among(
        self,
        job_ids: Sequence[UUID],
        columns: Sequence[str],
        annotations: Mapping[str, Any],
        *,
        without: Q | None = None,
    ) -> Iterator[Sequence[Any]]:
        """Yield the ``columns`` of the selected jobs among ``job_ids``. The first is the ID."""
        if not self._states:
            return
        condition = reduce(or_, map(self.wanted.to_q_for_state, self._states)) & self._is_eligible
        if without:
            condition &= ~without
        # No index serves this expression, so the planner has only the primary key to choose.
        is_match = Case(When(condition, then=1), default=0)
        matching = self._visible_jobs.alias(is_match=is_match).filter(is_match=1).order_by()
        for start in range(0, len(job_ids), bounds.MAX_BATCH):
            batch = job_ids[start : start + bounds.MAX_BATCH]
            jobs = matching.filter(pk__in=batch)
            if self._search_filter is None:
                rows = list(jobs.annotate(**annotations).values_list(*columns))
            else:
                candidates = self._search_filter.prefilter_in_sql(jobs).annotate(**annotations)
                matches = filter(self._search_filter.accepts, candidates)
                rows = list(map(attrgetter(*columns), matches))
            by_id = {row[0]: row for row in rows}
            yield from (by_id[job_id] for job_id in batch if job_id in by_id)

    def ids(self) -> Iterator[UUID]:
        """Yield the ID of each job once.

        The jobs are read lazily, so the caller may change one batch before the next is read.
        """
        # A job that has not ended can move ahead in its index, or into that of a later state, and
        # so be found again. Only the IDs of such jobs need to be remembered.
        yielded_ids: set[int] = set()
        for rows, segment in self._querysets_with_segments:
            for job in self._iter_segment_jobs(rows, segment):
                if job.pk.int not in yielded_ids:
                    yield job.pk
                if job.terminal_at is None:
                    yielded_ids.add(job.pk.int)

    def page_ids(self, page: PageRequest) -> list[UUID]:
        """Return one page of the jobs that meet the conditions now, in the order of their IDs."""
        return [job.id for job in islice(self._iter_jobs_by_id(page, ["id"]), page.limit)]

    def current_ids(self) -> list[UUID]:
        """Return the jobs that meet the conditions now, in the order of ``ids``.

        ``ids`` reads one state after another, so it misses a job that moves to a state which it has
        already read, as a retry does. This reads all states in one statement, or else walks by ID.
        """
        # Use the single statement only if the indexes of the states narrow it down. They begin with
        # the queue or a time, so that takes a filter on one of these. Even then, walk by ID if
        # another filter has an index for all states, or if a search must read each job anyway.
        has_filter_on_state_index = bool(self.wanted.texts.keys() & {"queue", SINCE, UNTIL})
        has_own_index = self.wanted.segment_for_indexed_filter() is not None
        jobs: Iterable[Any]
        if has_filter_on_state_index and not has_own_index and not self._search_filter:
            # Each part can use the index of its state, and one statement sees a job in one state.
            first, *others = (
                rows.filter(segment.condition).order_by().values_list(*_LOADED_COLUMNS, named=True)
                for rows, segment in self._querysets_with_segments
            )
            jobs = first.union(*others, all=True)
        else:
            # A job keeps its ID when its state changes, so a walk by ID cannot miss it.
            everything = PageRequest(limit=None, newest_first=False, after=None)
            jobs = self._iter_jobs_by_id(everything, _LOADED_COLUMNS)
        positions = sorted((_position_for_actions(job), job.id) for job in jobs)
        return [job_id for _position, job_id in positions]

    def _iter_jobs_by_id(self, page: PageRequest, columns: Sequence[str]) -> Iterator[Any]:
        """Yield a page's jobs, with at least ``columns``. A search may yield more than a page."""
        order = "-sort_key" if page.newest_first else "sort_key"
        rows = self._select_jobs_sortable_by_id().order_by(order)
        lookup = "sort_key__lt" if page.newest_first else "sort_key__gt"
        if page.after is not None:
            rows = rows.filter(**{lookup: page.after})
        if self._search_filter is None:
            yield from rows.values_list(*columns, named=True)[: page.limit]
            return
        rest = candidates = self._search_filter.prefilter_in_sql(rows)
        while True:
            batch = list(rest[: bounds.MAX_BATCH])
            yield from filter(self._search_filter.accepts, batch)
            if len(batch) < bounds.MAX_BATCH:
                return
            rest = candidates.filter(**{lookup: batch[-1].pk})

    def _select_jobs_sortable_by_id(self) -> QuerySet[Job]:
        """Return the jobs that meet the conditions, with their ID as ``sort_key``.

        A filter such as ``owner`` has an index of its own, which finds its jobs in no useful order.
        The query then makes the planner use that index, and sort the jobs afterwards.
        """
        condition = self.wanted.to_q_for_state(self.wanted.state)
        segment = self.wanted.segment_for_indexed_filter()
        # The segment's ``columns`` are the order that its index provides. Only that of an exact job
        # type has any, and that index is already in the order of IDs, so the planner needs no help.
        if segment is None or segment.columns:
            return self._visible_jobs.filter(condition).alias(sort_key=F("pk"))
        # Hide the ID and the conditions in expressions that no index serves, which leaves only the
        # filter's index. Otherwise the planner may walk the primary key, or the index of types,
        # past all the jobs that the filter rejects, such as those of other owners.
        is_match = Case(When(condition, then=1), default=0)
        rows = self._visible_jobs.alias(sort_key=Coalesce("pk", "pk"), is_match=is_match)
        return rows.filter(segment.condition, is_match=1)

    def _iter_segment_jobs(self, rows: QuerySet[Job], segment: Segment) -> Iterator[Job]:
        """Yield the selected jobs of one segment, in its order."""
        if self._search_filter:
            return self._iter_search_matches(rows, segment)
        rows = rows.filter(self._is_eligible)
        return chain.from_iterable(iter_row_batches(rows, segment, size=bounds.MAX_BATCH))

    def _iter_search_matches(
        self, rows: QuerySet[Job], segment: Segment, *, until: float = inf, **annotations: Q
    ) -> Iterator[Job]:
        """Yield the jobs of one segment that match the search, in the segment's order.

        No index serves a search, so one statement could run for very long without a match. The
        scan therefore divides ``rows`` into ranges of ``search_batch_size`` jobs, and reads one
        range at a time. SQL narrows each range down to *candidates*, and Python then checks those.

        Raises ``StatementTimeout`` once the monotonic clock has passed ``until``.
        """
        assert self._search_filter is not None
        candidates = self._search_filter.prefilter_in_sql(rows).annotate(**annotations)
        # ``rows`` must not get this condition. The scan counts them to find where each range ends,
        # and with the condition, it could not do that from the index alone.
        candidates = candidates.filter(self._is_eligible)
        for _cursor, job in scan_in_bounded_ranges(
            candidates,
            [segment],
            None,
            backwards=False,
            among=rows,
            reach=self._search_batch_size,
            size=bounds.MAX_BATCH,
        ):
            if monotonic() > until:
                raise StatementTimeout(TIMEOUT_SECONDS)
            # The scan yields ``None`` between ranges, so the time is checked even without matches.
            if job is not None and self._search_filter.accepts(job):
                yield job


def filter_by_current_tenant[TaggedModel: (Job, Schedule)](
    jobs: QuerySet[TaggedModel],
) -> QuerySet[TaggedModel]:
    """Return the jobs or schedules of the current tenant. The public schema has all of them."""
    for name, value in tenant_tags().items():
        is_same = tag_condition(f"{name}={value}")
        # The tag from the CARRY setting must match. Any other tag must match only if the job has
        # it, because jobs of earlier releases do not.
        jobs = jobs.filter(
            is_same if CARRY_TAG_PREFIX in name else is_same | ~Q(tags__has_key=name)
        )
    return jobs


def find_matching_schedules(wanted: JobConditions) -> list[str]:
    """Return the schedules whose future jobs match ``about``, ``tag`` and ``search``.

    These conditions can name a customer, so without them the result is empty. This scans the
    schedules.
    """
    texts = {name: text for name, text in wanted.texts.items() if name in {"about", "tag", SEARCH}}
    if not texts:
        return []
    customer_conditions = JobConditions(texts, wanted.now)
    rows = filter_by_current_tenant(
        Schedule.objects.using(get_config().database).filter(
            customer_conditions.to_q_for_state(None)
        )
    )
    search_filter = customer_conditions.search_filter()
    with stream_rows(
        rows.order_by("name").values_list("name", "wire_name", "payload")
    ) as schedule_rows:
        return [
            name
            for name, wire_name, payload in schedule_rows
            if search_filter is None or search_filter.matches_values(wire_name, payload)
        ]


def find_jobs(
    conditions: Mapping[str, str], *, now: datetime, page: PageRequest | None = None
) -> list[UUID]:
    """Return the IDs of the current tenant's jobs that meet ``conditions``.

    Times without an offset are in UTC.
    """
    selection = MatchingJobs(
        JobConditions(conditions, now),
        states=tuple(JobState),
        search_batch_size=_UNTIMED_SEARCH_BATCH_SIZE,
    )
    if selection.tenant_note:
        warn_once("find_jobs(about=...) was called in the public schema. %s", selection.tenant_note)
    if note := selection.describe_unselected_names():
        warn_once("find_jobs(type=%r) may miss jobs. %s", conditions["type"], note)
    if page is not None:
        return selection.page_ids(page)
    # With a ``state`` condition, there is only one state to read, so ``ids`` is enough.
    return selection.current_ids() if selection.wanted.state is None else list(selection.ids())
