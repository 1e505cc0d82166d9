"""The base class of the admin's long lists, and the lists of the audit log and of workflows.

They use keyset pagination: a *cursor* in the URL has the sort key of the row at which a page
starts, so no page needs COUNT, OFFSET or DISTINCT. A search that no index serves reads the rows in
order, one bounded range per statement, until the page is full or its time is up.
"""

import re
from collections.abc import Iterable, Sequence
from functools import cache
from typing import Any, Final
from unicodedata import normalize

from django.contrib.admin.templatetags import admin_list
from django.contrib.admin.views.main import ChangeList
from django.core.paginator import Paginator
from django.db.models import QuerySet
from django.db.models.expressions import Combinable
from django.http import HttpRequest
from django.utils.safestring import SafeString, mark_safe
from django.utils.translation import gettext as _

from backwave_django import monitor
from backwave_django.admin.base.conflicts import parse_audit_log_id
from backwave_django.admin.base.permissions import has_perm
from backwave_django.admin.display.audit import (
    describe_result,
    describe_target,
    prefetch_workflow_names,
)
from backwave_django.conf import get_config
from backwave_django.core.lifecycle.workflows import WorkflowStatus
from backwave_django.core.strings import match_ignoring_case, strip_invisible
from backwave_django.jobs.enqueue.about import normalize_about_query
from backwave_django.jobs.ids import parse_id_or_none
from backwave_django.models import OperatorAction, Workflow
from backwave_django.monitor.database import statement_timeout
from backwave_django.monitor.gathered_workflows import read_gatherers
from backwave_django.monitor.workflows import build_workflow_status_condition
from backwave_django.store.reads.pagination import (
    Cursor,
    Page,
    Segment,
    read_page,
    read_page_by_scanning,
)
from backwave_django.store.sql.time_limits import StatementTimeout

AFTER_PARAM: Final = "after"
BEFORE_PARAM: Final = "before"
PAGE_SIZE_PARAM: Final = "per"
#: The ID of a log entry about many jobs. The log then lists the entry of each job.
PART_OF_PARAM: Final = "part_of"
STATUS_PARAM: Final = "status"
#: How many workflows one statement of a search reads, and for how long such statements repeat.
WORKFLOWS_PER_SCAN: Final = 1_000
WORKFLOW_SEARCH_SECONDS: Final = 1.0
#: The same for the entries of the audit log.
ENTRIES_PER_SCAN: Final = 1_000
AUDIT_SEARCH_SECONDS: Final = 1.0
#: The index of targets begins with their kind, so a search must list the kinds.
_TARGET_KINDS: Final = (
    *("job", "failure", "queue", "pump", "limit_key"),
    *("schedule", "workflow", "job_type", "owner"),
)
_HEADER_CELL_START: Final = re.compile("^<th")
PAGE_SIZES: Final = (50, 100, 200)


def _mark_row_header(cell: str) -> SafeString:
    """Add accessibility and layout markup to a table cell.

    A row's header cell is marked for screen readers, and an empty cell so that phones hide it.
    """
    cell = _HEADER_CELL_START.sub('<th scope="row"', cell, count=1)
    return mark_safe(cell.replace('">-</td>', ' bw-nothing">-</td>'))  # noqa: S308 - Django escaped it


def _fold_case(text: str) -> str:
    return normalize("NFC", text).casefold()


def _split_search_words(term: str) -> list[str]:
    return _fold_case(term).replace('"', " ").split()


class KeysetChangeList(ChangeList):
    """An admin list with keyset pagination.

    It has "newer" and "older" links instead of page numbers.
    """

    #: The query parameters that this list handles itself. They are not lookups.
    non_lookup_params: tuple[str, ...] = (AFTER_PARAM, BEFORE_PARAM, PAGE_SIZE_PARAM)
    timed_out = False
    page: Page

    def get_sort_segments(self) -> Sequence[Segment]:
        """Return the sort order of the list. By default, the newest row comes first.

        Each ``Segment`` is a part of the list that one index returns in order.
        """
        return (Segment(columns=("id",), descending=True),)

    def read_current_page(self, **cursors: Cursor | None) -> Page:
        """Return the page ``after`` or ``before`` a cursor, or the first page."""
        return read_page(self.queryset, self.get_sort_segments(), size=self.page_size, **cursors)

    def get_filters_params(self, params: Any = None) -> dict[str, Any]:
        """Return the query parameters, except those that this list handles itself."""
        all_params: dict[str, Any] = super().get_filters_params(params)
        return {
            key: value for key, value in all_params.items() if key not in self.non_lookup_params
        }

    def get_ordering(self, request: HttpRequest, queryset: QuerySet[Any]) -> list[str | Combinable]:
        """Return no ordering for Django, because ``get_sort_segments()`` decides the order."""
        return []

    def get_results(self, request: HttpRequest) -> None:
        """Read one page and set the attributes that Django's templates use."""
        self.page_size = self._read_page_size()
        try:
            with statement_timeout():
                self.page = self.read_current_page(
                    after=self._read_cursor(AFTER_PARAM), before=self._read_cursor(BEFORE_PARAM)
                )
        except StatementTimeout:
            self.timed_out = True
            self.page = Page([], None, None)
        self.result_list = self.page.rows
        self.result_count = len(self.page.rows)
        self.full_result_count = self.result_count
        self.show_full_result_count = False
        self.show_admin_actions = True
        self.can_show_all = False
        self.multi_page = False
        self.paginator = Paginator(self.page.rows, self.page_size)

    def get_query_string(self, new_params: Any = None, remove: Iterable[str] | None = None) -> str:
        """Return this list's URL with changes.

        Without a new cursor, it shows the first page.
        """
        query_string: str = super().get_query_string(
            new_params, [*(remove or ()), AFTER_PARAM, BEFORE_PARAM]
        )
        return query_string

    @property
    def is_narrowed(self) -> bool:
        """Whether a search, a filter or a cursor leaves rows out, so that others may exist."""
        return any(
            str(value).strip() for name, value in self.params.items() if name != PAGE_SIZE_PARAM
        )

    @property
    def headers(self) -> list[Any]:
        """Return the column headers in the form that Django's template takes."""
        return list(admin_list.result_headers(self))

    @property
    def rows(self) -> list[list[SafeString]]:
        """Return the cells of each row."""
        return [[_mark_row_header(cell) for cell in row] for row in admin_list.results(self)]

    @property
    def newer_link(self) -> str | None:
        """The URL of the previous page, if there is one."""
        return self.page.newer and self.get_query_string({BEFORE_PARAM: self.page.newer})

    @property
    def older_link(self) -> str | None:
        """The URL of the next page, if there is one."""
        return self.page.older and self.get_query_string({AFTER_PARAM: self.page.older})

    @property
    def size_links(self) -> list[tuple[int, str, bool]]:
        """Each page size with its URL, and whether it is the current size."""
        return [
            (size, self.get_query_string({PAGE_SIZE_PARAM: size}), size == self.page_size)
            for size in PAGE_SIZES
        ]

    @property
    def chosen_page_size(self) -> int | None:
        """The page size that a search must keep, or ``None`` if it is the default."""
        return None if self.page_size == self.list_per_page else self.page_size

    def _read_page_size(self) -> int:
        requested = self.params.get(PAGE_SIZE_PARAM, "")
        return int(requested) if requested in map(str, PAGE_SIZES) else self.list_per_page

    def _read_cursor(self, parameter: str) -> Cursor | None:
        encoded = self.params.get(parameter)
        if not encoded:
            return None
        return Cursor.decode(encoded, model=self.model, segments=self.get_sort_segments())


class AuditLogChangeList(KeysetChangeList):
    """The audit log, newest first.

    An action on many jobs appears as one summary entry. A search for a target, such as a job's ID,
    uses an index. If no entry has that target, the search scans for the words for a limited time.
    """

    non_lookup_params = (*KeysetChangeList.non_lookup_params, PART_OF_PARAM)
    #: The words to scan for, if the search term is not a target.
    _words: Sequence[str] = ()
    _sees_workflows = False

    def get_queryset(
        self, request: HttpRequest, exclude_parameters: list[str | None] | None = None
    ) -> QuerySet[OperatorAction]:
        """Return the audit log entries to list.

        The per-job entries of a bulk action appear only in a search for that job, or with
        ``?part_of=``.
        """
        rows: QuerySet[OperatorAction] = super().get_queryset(request, exclude_parameters)
        term = strip_invisible(self.query)
        job_id = parse_id_or_none(term)
        targets = {self.query, term, normalize_about_query(term), str(job_id or term)}
        of_target = rows.filter(target_kind__in=_TARGET_KINDS, target__in=targets)
        is_target = bool(term) and (job_id is not None or of_target.exists())
        self._words = () if is_target else _split_search_words(term)
        self._sees_workflows = has_perm(request, "view_workflow")
        if is_target:
            rows = of_target
        bulk_entry_id = self.params.get(PART_OF_PARAM, "")
        if bulk_entry_id:
            entry_id = parse_audit_log_id(bulk_entry_id)
            return rows.none() if entry_id is None else rows.filter(part_of=entry_id)
        return rows if is_target else rows.filter(part_of__isnull=True)

    def read_current_page(self, **cursors: Cursor | None) -> Page:
        """Return a page of the entries that have all words of the search."""
        if not self._words:
            return super().read_current_page(**cursors)
        workflows = Workflow.objects.using(get_config().database).values_list("name", flat=True)

        @cache
        def read_workflow_name(workflow_id: str) -> str:
            return workflows.filter(pk=workflow_id).first() or ""

        def has_all_words(entry: OperatorAction) -> bool:
            texts = [entry.actor_name, entry.source, entry.action, entry.target, entry.reason]
            texts += [describe_target(entry), describe_result(entry)]
            if entry.target_kind == "workflow" and self._sees_workflows:
                texts.append(read_workflow_name(entry.target))
            text = _fold_case(" ".join(texts))
            return all(word in text for word in self._words)

        return read_page_by_scanning(
            self.queryset,
            self.get_sort_segments(),
            among=self.queryset,
            reach=ENTRIES_PER_SCAN,
            size=self.page_size,
            accepts=has_all_words,
            seconds=AUDIT_SEARCH_SECONDS,
            after=cursors.get("after"),
            before=cursors.get("before"),
        )

    def get_results(self, request: HttpRequest) -> None:
        """Read one page, and the names of its workflows."""
        super().get_results(request)
        if self._sees_workflows:
            prefetch_workflow_names(self.page.rows)


class WorkflowChangeList(KeysetChangeList):
    """The list of workflows, newest first, with their job counts.

    No index serves a part of a name or a status, so a search for these scans for a limited time.
    """

    non_lookup_params = (*KeysetChangeList.non_lookup_params, STATUS_PARAM)

    @property
    def status_choices(self) -> list[tuple[str, str, bool]]:
        """Each status with its label, and whether the list is filtered by it."""
        chosen = match_ignoring_case(self.params.get(STATUS_PARAM, ""), WorkflowStatus)
        labels = {each: monitor.workflow_status_label(each) for each in WorkflowStatus}
        labels[WorkflowStatus.CANCELLED] = _("cancelled or incomplete")
        return [(each, label, each == chosen) for each, label in labels.items()]

    def read_current_page(self, **cursors: Cursor | None) -> Page:
        """Return a page of the workflows that have the status, and all words in their names."""
        rows = self.queryset.defer("steps")
        term = strip_invisible(self.query)
        # If the term is an ID, ``WorkflowAdmin.get_search_results`` has already filtered by it.
        words = [] if parse_id_or_none(term) else _split_search_words(term)
        matching = rows
        if wanted := self.params.get(STATUS_PARAM, "").strip():
            status = match_ignoring_case(wanted, WorkflowStatus)
            if status is None:
                return Page([], None, None)
            matching = rows.filter(build_workflow_status_condition(WorkflowStatus(status)))
        elif not words:
            return read_page(rows, self.get_sort_segments(), size=self.page_size, **cursors)
        return read_page_by_scanning(
            matching,
            self.get_sort_segments(),
            among=rows,
            reach=WORKFLOWS_PER_SCAN,
            size=self.page_size,
            accepts=lambda row: all(word in _fold_case(row.name) for word in words),
            seconds=WORKFLOW_SEARCH_SECONDS,
            after=cursors.get("after"),
            before=cursors.get("before"),
        )

    def get_results(self, request: HttpRequest) -> None:
        """Read one page, with each workflow's job counts and the job that gathered it, if any."""
        super().get_results(request)
        ids = [row.pk for row in self.page.rows]
        counts = monitor.count_workflow_jobs_by_state(ids)
        model_admin: Any = self.model_admin
        gatherer_links = model_admin.describe_gatherers(request, read_gatherers(ids))
        for row in self.page.rows:
            row.gatherer_links = gatherer_links.get(row.pk, "")
            row.counts = counts.get(row.pk, {})
