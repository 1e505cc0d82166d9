"""The list of jobs: exactly the matching jobs, at a cost that does not grow with the table.

The scheduled jobs have a tab for each timing: due, delayed and retrying. For a condition that no
index serves, the list reads the jobs in order until the page is full or its time is up.

``JobChangeList`` parses the URL into the conditions ``wanted``, and reads one page of jobs. Its
public properties give the template its tabs, filters and notes.
"""

from collections.abc import Mapping, Sequence
from contextlib import suppress
from datetime import datetime
from functools import cached_property
from typing import Any, Final

from django.contrib.admin.views.main import ORDER_VAR
from django.db.models import Q, QuerySet
from django.http import HttpRequest
from django.utils import timezone
from django.utils.functional import Promise
from django.utils.http import urlencode
from django.utils.translation import gettext as _
from django.utils.translation import gettext_lazy
from msgspec import Struct
from msgspec.structs import replace

from backwave_django import monitor
from backwave_django.admin.base.changelist import KeysetChangeList
from backwave_django.admin.base.permissions import can_view_sensitive_data
from backwave_django.admin.base.search import MAX_CHOICES, get_search_term, search_term_condition
from backwave_django.admin.display import cells
from backwave_django.core.celery_names import readable_job_name
from backwave_django.core.errors import InvalidOption
from backwave_django.core.lifecycle.states import TERMINAL_JOB_STATES, JobState
from backwave_django.core.strings import strip_invisible
from backwave_django.jobs.ids import get_id_timestamp
from backwave_django.models import Job
from backwave_django.models.choices import STATE_CHOICES
from backwave_django.monitor.database import statement_timeout
from backwave_django.monitor.jobs import selection
from backwave_django.monitor.jobs.details import read_payload_and_error_previews
from backwave_django.monitor.jobs.durations import read_last_attempt_durations
from backwave_django.monitor.jobs.filters import FILTERS, MESSAGE, SEARCH, STATE, TIMING
from backwave_django.monitor.jobs.matches import count_matching_jobs_by_tab
from backwave_django.monitor.jobs.search import SearchFilter, describe_skipped_masked_arguments
from backwave_django.monitor.jobs.short_ids import parse_job_id_prefix
from backwave_django.monitor.jobs.superseded import read_cause_labels
from backwave_django.monitor.owners import find_named_owner
from backwave_django.monitor.redaction import render_arguments_preview
from backwave_django.monitor.starts import find_unstarted_jobs
from backwave_django.monitor.stats.counts import count_scheduled_jobs_by_timing
from backwave_django.store.reads.pagination import (
    Cursor,
    Page,
    Segment,
    read_page,
    read_page_by_scanning,
)
from backwave_django.store.sql.time_limits import StatementTimeout

_TAB_PARAMS: Final = (STATE, TIMING)
FILTER_PARAMS: Final = tuple(name for name in FILTERS if name not in _TAB_PARAMS)
_TIMING_LABELS: Final = {
    "due": gettext_lazy("due"),
    "delayed": gettext_lazy("delayed"),
    "retrying": gettext_lazy("retrying"),
}
#: States that have a tab even without jobs.
_STATES_ALWAYS_SHOWN: Final = frozenset(
    {JobState.LEASED, JobState.SUCCEEDED, JobState.DEAD_LETTERED}
)


class JobListTab(Struct, frozen=True):
    """A tab above the list of jobs, such as "due" or "succeeded", with its number of jobs."""

    label: str
    link: str
    number: monitor.CappedCount | None
    chosen: bool


class JobChangeList(KeysetChangeList):
    """The admin's list of jobs, filtered by the URL and ordered along a database index."""

    non_lookup_params = (*KeysetChangeList.non_lookup_params, *FILTERS)
    wanted: monitor.JobConditions
    #: The error in a condition. The list is then empty, because it must not show other jobs.
    problem = ""
    #: The text of the search box, and whether the user may search arguments and errors with it.
    term = ""
    can_search_arguments = False
    #: The note on the masked arguments that the search has skipped.
    skipped_note = ""
    #: The note on the tenants whose jobs the ``about`` filter has found.
    tenants_note = ""
    #: The jobs that the search box names, for users who may not search arguments and errors.
    _name_search_condition = Q()

    def get_queryset(
        self, request: HttpRequest, exclude_parameters: list[str | None] | None = None
    ) -> QuerySet[Job]:
        """Return the jobs that meet the conditions in the URL.

        The result is empty if a condition is invalid.
        """
        rows: QuerySet[Job] = super().get_queryset(request, exclude_parameters)
        now = monitor.database_clock()
        self.can_search_arguments = can_view_sensitive_data(request)
        try:
            self.term = get_search_term(request) or request.GET.get(SEARCH, "")
            self.wanted = parse_job_conditions(request, now=now)
        except InvalidOption as error:
            self.problem = f"{error.option}={error.value}: {error.hint}"
            self.wanted = monitor.JobConditions({}, now)
            return rows.none()
        if self.term.strip() and SEARCH not in self.wanted.texts:
            self._name_search_condition = search_term_condition(self.term)
        return rows.filter(self._name_search_condition, self.wanted.to_q_for_state(self.state))

    @property
    def state(self) -> JobState | None:
        """The state that the URL selects, or ``None`` for all states."""
        return self.wanted.state

    @cached_property
    def _counts_by_state(self) -> Mapping[JobState, monitor.CappedCount]:
        return monitor.count_jobs_by_state()

    @property
    def _sortable_column(self) -> str:
        """The only column by which the current tab can be sorted.

        An index has that order.
        """
        if self.state is JobState.SCHEDULED:
            return "due"
        return "ended" if self.state in TERMINAL_JOB_STATES else "short_id"

    @property
    def order(self) -> str:
        """The column that the user sorts by, or ``""``.

        A leading minus means descending order.
        """
        requested: str = self.params.get(ORDER_VAR, "")
        return requested if requested.removeprefix("-") == self._sortable_column else ""

    @property
    def _is_sorted_by_due_time(self) -> bool:
        """Whether the list is sorted by due time.

        The user must have asked for it, and the jobs must be few enough to need no index.
        """
        return self.order.endswith("due") and not self._counts_by_state[JobState.SCHEDULED].more

    def get_sort_segments(self) -> Sequence[Segment]:
        """Return the order of the list: by due time, or by the index of the tab's state."""
        segments = self.wanted.segments_for_state(self.state)
        if self._is_sorted_by_due_time:
            # Only scheduled jobs are sorted this way. They are in two indexes, for the jobs without
            # and with a limit key, so there are two segments. The condition on ``queue`` is always
            # true, but SQLite uses an index for a side of an OR only if it names the first column.
            plain, keyed = (segment.condition & Q(queue__gte="") for segment in segments)
            # The condition on ``spent`` is always true too. SQLite 3.54 fails with an "internal
            # query planner error" if those two indexes have all columns of a query.
            condition = (plain | keyed) & Q(spent__gte=0)
            segments = [Segment(columns=("due_at", "id"), condition=condition)]
        if not self.order:
            return segments
        descending = self.order.startswith("-")
        if descending:
            segments = segments[::-1]
        return [replace(segment, descending=descending) for segment in segments]

    @property
    def headers(self) -> list[Any]:
        """Return the column headers. One of them has a link that sorts by it."""
        headers = super().headers
        column = self._sortable_column
        # By default, the newest jobs come first, but scheduled jobs are not sorted by any one
        # column.
        order = self.order or ("" if column == "due" else f"-{column}")
        link = self.get_query_string({ORDER_VAR: f"-{column}" if order == column else column})
        direction = {column: "ascending", f"-{column}": "descending"}.get(order)
        if column in self.list_display:  # A subclass of JobAdmin may leave it out.
            headers[self.list_display.index(column)].update(link=link, direction=direction)
        return headers

    def get_results(self, request: HttpRequest) -> None:
        """Read one page, the errors of its failing jobs, and the arguments if they are shown."""
        # A state's tab shows only the time by which it can be sorted, and only the tabs of finished
        # jobs show how long they ran.
        if self.state is not None:
            empty_columns = {"due", "ended"} - {self._sortable_column}
            if self.state not in TERMINAL_JOB_STATES:
                empty_columns.add("ran")
            self.list_display = [
                column for column in self.list_display if column not in empty_columns
            ]
        super().get_results(request)
        errors = monitor.read_error_classes(self.page.rows)
        now = self.wanted.now
        waiting = monitor.read_wait_labels(self.page.rows, clock=now)
        causes = read_cause_labels(self.page.rows)
        unstarted = find_unstarted_jobs(self.page.rows)
        durations = read_last_attempt_durations(
            job for job in self.page.rows if job.pk not in unstarted
        )
        for job in self.page.rows:
            job.is_unstarted = job.pk in unstarted
            job.ran_for = durations.get(job.pk)
            job.cause_label = causes[job.pk]
            job.error = errors.get(job.pk, "")
            job.badge = cells.job_badge(job, now=now, waiting=waiting.get(job.pk, ""))
        if "call" in self.list_display:
            previews_by_id = read_payload_and_error_previews([job.pk for job in self.page.rows])
            for job in self.page.rows:
                payload, job.message = previews_by_id.get(job.pk, (None, None))
                job.preview = render_arguments_preview(payload, job.wire_name)

    def read_current_page(self, **cursors: Cursor | None) -> Page:
        """Return one page.

        If no index serves the conditions, scan the jobs for a limited time.
        """
        self.tenants_note = selection.describe_selected_tenants(
            self.wanted.tenants_matching_about()
        )
        # This is the range of jobs to scan, or ``None`` if an index finds the matches directly.
        scan_condition = self.wanted.scan_range_condition(by_name=bool(self.term.strip()))
        if scan_condition is None:
            return super().read_current_page(**cursors)
        if search_filter := self.wanted.search_filter():
            return self._read_text_search_page(search_filter, scan_condition, cursors)
        # An invalid condition matches nothing, and the primary key finds the start of an ID.
        if self.problem or parse_job_id_prefix(self.term):
            return super().read_current_page(**cursors)
        return read_page_by_scanning(
            self.queryset.filter(scan_condition),
            self.get_sort_segments(),
            among=self.root_queryset.filter(scan_condition),
            reach=selection.MAX_JOBS_SCANNED_PER_STATEMENT,
            seconds=selection.SEARCH_SECONDS,
            size=self.page_size,
            after=cursors.get("after"),
            before=cursors.get("before"),
        )

    def _read_text_search_page(
        self, search_filter: SearchFilter, scan_condition: Q, cursors: Mapping[str, Cursor | None]
    ) -> Page:
        """Return the page of a text or message search.

        A slow search returns a partial page.
        """
        page = read_page_by_scanning(
            search_filter.prefilter_in_sql(self.queryset.filter(scan_condition)),
            self.get_sort_segments(),
            among=self.root_queryset.filter(scan_condition),
            reach=selection.SEARCH_BATCH_SIZE,
            size=self.page_size,
            accepts=search_filter.accepts,
            seconds=selection.SEARCH_SECONDS,
            **cursors,
        )
        self.skipped_note = describe_skipped_masked_arguments(search_filter.skipped)
        # If the scan ran out of time, and only the search and the tab narrow the list, fill the
        # page with the jobs whose unique key or type matches. Indexes find those at any age.
        # ``named`` is set if the term is from the search box, which also finds keys and types.
        has_no_other_filter = {*self.wanted.texts} <= {"search", "state"}
        if page.stopped and self.wanted.named and has_no_other_filter:
            rows = self.queryset.filter(search_term_condition(self.term))
            free_rows = self.page_size - len(page.rows)
            page.rows.extend(
                read_page(rows, self.get_sort_segments(), after=page.stopped, size=free_rows).rows
            )
        return page

    @property
    def partial_search_note(self) -> str:
        """Return a note on how far an unfinished search got."""
        assert self.page.stopped is not None
        values = self.page.stopped.values
        # The cursor has a time if the list is sorted by one. Otherwise, the job's ID contains its
        # time.
        stopped_at = next((value for value in values if isinstance(value, datetime)), None)
        text = _("The search got as far as the jobs of %(time)s. More jobs may match.")
        return text % {"time": cells.format_exact_time(stopped_at or get_id_timestamp(values[-1]))}

    def _tab_counts(self) -> Mapping[str, monitor.CappedCount]:
        """Return the number of matching jobs by state and timing, where it can be counted."""
        counts = {}
        if not self.is_filtered:
            counts = {state.value: count for state, count in self._counts_by_state.items()}
        with suppress(StatementTimeout), statement_timeout():
            if not self.is_filtered:
                counts |= count_scheduled_jobs_by_timing(now=self.wanted.now)
            elif not (self.problem or self.wanted.search_filter()):
                counts = count_matching_jobs_by_tab(
                    self.root_queryset, self.wanted, named=self._name_search_condition
                )
        return counts

    @property
    def tabs(self) -> list[JobListTab]:
        """The tabs above the list: "All", the three timings, and then the states.

        A rare state has a tab only if it is selected, or may have matching jobs.
        """
        numbers = self._tab_counts()

        def may_match(state: str) -> bool:
            # If the matching jobs were not counted, go by all jobs in that state.
            number = numbers[state] if state in numbers else self._counts_by_state[JobState(state)]
            return number.more or bool(number)

        def has_tab(state: str) -> bool:
            is_selected = state == self.state and not self.timing
            if is_selected or state in _STATES_ALWAYS_SHOWN:
                return True
            # The three timings together stand for the scheduled jobs.
            return state != JobState.SCHEDULED and may_match(state)

        return [
            self._build_tab(_("All"), None),
            *(
                self._build_tab(label, numbers.get(timing), JobState.SCHEDULED.value, timing)
                for timing, label in _TIMING_LABELS.items()
            ),
            *(
                self._build_tab(label, numbers.get(state), state)
                for state, label in STATE_CHOICES
                if has_tab(state)
            ),
        ]

    @property
    def timing(self) -> str | None:
        """The timing that the URL selects: ``due``, ``delayed``, ``retrying`` or ``None``."""
        return self.wanted.texts.get(TIMING)

    @property
    def dropdown_filters(self) -> list[tuple[str, Promise, str, list[str]]]:
        """The drop-down filters, each as its parameter, label, chosen value and all values."""
        pumps = monitor.read_pump_views(clock=self.wanted.now, gone=False)
        filters = (
            ("queue", gettext_lazy("Queue"), monitor.known_queues(pumps)),
            (
                "type",
                gettext_lazy("Type"),
                {*map(readable_job_name, monitor.known_wire_names(pumps))},
            ),
        )
        return [
            (name, label, selected, sorted({*names, selected} - {""})[:MAX_CHOICES])
            for name, label, names in filters
            for selected in [readable_job_name(self.params.get(name, ""))]
        ]

    @property
    def text_filters(self) -> list[tuple[str, str | Promise, str, str]]:
        """The filters with a text field, each as its parameter, label, example and value."""
        return [
            (name, each.label, each.example, self.params.get(name, ""))
            for name, each in FILTERS.items()
            if each.label
        ]

    @property
    def owner_status_note(self) -> str:
        """The status of the owner whose jobs are listed, unless it is open."""
        if (owner := self.wanted.texts.get("owner")) is None:
            return ""
        status = monitor.read_owner_status(owner)
        return "" if status == "open" else monitor.describe_owner_status(status)

    @cached_property
    def named_owner(self) -> tuple[str, str] | None:
        """The owner that the search or the ``about`` filter names, and the URL of its jobs."""
        text = self.wanted.texts.get("about") or self.term
        if not text.strip() or "owner" in self.wanted.texts:
            return None
        name = find_named_owner(text)
        return None if name is None else (name, f"?{urlencode({'owner': name})}")

    @property
    def is_filtered(self) -> bool:
        """Whether a search or any filter other than the tab is active."""
        return bool(self.query) or any(map(self.params.get, FILTER_PARAMS))

    @property
    def clear_filters_link(self) -> str:
        """Return the URL of the same tab without conditions."""
        return self.get_query_string(remove=["q", *FILTER_PARAMS])

    @property
    def sort_order_note(self) -> str:
        """Return a note on the order of the list, where the column headers do not show it."""
        if self.state is None:
            return _("To sort by due time or finish time, choose a state.")
        if self.state is JobState.SCHEDULED and not self._is_sorted_by_due_time:
            return _("Sorted by queue, then by priority, then by due time.")
        return ""

    def _build_tab(
        self,
        label: object,
        number: monitor.CappedCount | None,
        state: str | None = None,
        timing: str | None = None,
    ) -> JobListTab:
        link = self.get_query_string({STATE: state, TIMING: timing})
        if number is not None and number.more and not number:
            number = None  # "0+" would say nothing.
        return JobListTab(str(label), link, number, (self.state, self.timing) == (state, timing))


def parse_job_conditions(request: HttpRequest, *, now: datetime) -> monitor.JobConditions:
    """Return the conditions in a URL, with times in the zone that the admin shows.

    The list's form also sends its empty fields, which are not conditions. Raises ``InvalidOption``.
    """
    conditions: dict[str, str] = {}
    for name in FILTERS:
        for text in filter(None, request.GET.getlist(name)):
            if conditions.setdefault(name, text) != text:
                raise InvalidOption(name, text, _("use each condition once"))
    term = strip_invisible(get_search_term(request))
    name_condition = None
    if not can_view_sensitive_data(request):
        # Either of these conditions is refused, because it would reveal sensitive data.
        if refused := conditions.keys() & {SEARCH, MESSAGE}:
            reason = _("your account lacks the “Can view sensitive job data” permission")
            raise InvalidOption(min(refused), "...", reason)
    elif term:
        if conditions.setdefault(SEARCH, term) != term:
            raise InvalidOption(SEARCH, "...", _("use each condition once"))
        # Besides arguments and errors, the search box finds the jobs that the term names, or that
        # have it as a tag, such as ``customer=42``.
        name_condition = search_term_condition(get_search_term(request))
        tag_filter = {"tag": term} if "=" in term else {}
        with suppress(InvalidOption):  # Most terms are not tags.
            name_condition |= monitor.JobConditions(tag_filter, now).to_q_for_state(None)
    return monitor.JobConditions(conditions, now, timezone.get_current_timezone(), name_condition)
