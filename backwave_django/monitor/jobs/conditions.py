"""The conditions by which users select jobs, in lists, bulk actions and commands.

Users write a condition as a string, in a URL or as an option. The same string selects the same jobs
everywhere. ``selection`` reads the jobs that match.

Three kinds of index can serve a condition: those of the selected state, the index of job types, and
a filter's own index. For any other condition, a list must *scan*, which means testing job by job.
"""

from collections.abc import Collection, Mapping, Sequence
from dataclasses import dataclass
from datetime import UTC, datetime, timedelta, tzinfo
from typing import Final

from django.db.models import (
    Q,
)

from backwave_django.conf import get_config
from backwave_django.core.errors import InvalidOption
from backwave_django.core.lifecycle.states import TERMINAL_JOB_STATES, JobState
from backwave_django.jobs.ids import min_id_for_time
from backwave_django.jobs.runtime.carried import import_tenants_module
from backwave_django.jobs.tags import CARRY_TAG_PREFIX
from backwave_django.models import Job
from backwave_django.models.choices import STATE_CHOICES
from backwave_django.monitor.formats import parse_datetime_or_age, parse_user_datetime
from backwave_django.monitor.jobs.filters import (
    DISMISSED,
    FILTERS,
    MESSAGE,
    SEARCH,
    SINCE,
    STATE,
    TIMING,
    UNTIL,
    fingerprint_condition,
    normalize_filter_value,
    timing_condition,
)
from backwave_django.monitor.jobs.search import SearchFilter
from backwave_django.store.reads.job_order import pagination_segments_for_state
from backwave_django.store.reads.pagination import (
    Segment,
)
from backwave_django.store.reads.querysets import stream_rows
from backwave_django.store.tenant_jobs import extract_tenant_tags

#: How far the clock that made an ID may be ahead of the database's.
_MAX_CLOCK_SKEW: Final = timedelta(minutes=1)
#: The filters, such as ``owner``, whose own index finds their jobs in any state.
_FILTERS_WITH_OWN_INDEX: Final = [name for name, each in FILTERS.items() if each.is_indexed]


def parse_job_state(text: str) -> JobState:
    """Return the state that a string names, as it is stored or by its label.

    Raises ``InvalidOption`` that lists the states.
    """
    states_by_name = {
        _to_kebab_case(word): state
        for state, label in STATE_CHOICES
        for word in (state, str(label))
    }
    state = states_by_name.get(_to_kebab_case(text))
    if state is None:
        valid_labels = ", ".join(str(label) for _state, label in STATE_CHOICES)
        raise InvalidOption(STATE, text, f"must be one of {valid_labels}")
    return JobState(state)


def _filters_served_by_state_index(state: JobState) -> set[str]:
    """Return the conditions that the indexes of a state serve."""
    if state is JobState.SCHEDULED:
        return {STATE, TIMING, "queue", "limit_key"}
    return {STATE, "queue", SINCE, UNTIL} if state in TERMINAL_JOB_STATES else {STATE}


def _to_kebab_case(text: str) -> str:
    return "-".join(text.lower().replace("_", " ").split())


@dataclass(frozen=True, slots=True)
class JobConditions:
    """Conditions on jobs, as users type them. ``since`` and ``until`` count back from ``now``.

    A time without an offset is in ``zone``. The constructor normalizes ``texts`` and adds such
    offsets, so that ``texts`` selects the same jobs in any zone. Raises ``InvalidOption`` for a
    condition that is empty, unknown or cannot be read.
    """

    texts: Mapping[str, str]
    now: datetime
    zone: tzinfo = UTC
    #: The jobs that ``search`` finds even though they lack its text.
    named: Q | None = None

    def __post_init__(self) -> None:
        if unknown := self.texts.keys() - FILTERS.keys():
            name = min(unknown)
            raise InvalidOption(name, self.texts[name], f"use one of {', '.join(FILTERS)}")
        texts = {name: normalize_filter_value(name, text) for name, text in self.texts.items()}
        for name in texts.keys() & {SINCE, UNTIL}:
            instant = parse_datetime_or_age(texts[name], option=name, now=self.now, zone=self.zone)
            # Spell out the offset of a date and time outside UTC. An age such as 2h needs none.
            if instant.utcoffset() and parse_user_datetime(texts[name], option=name):
                texts[name] = instant.isoformat()
        object.__setattr__(self, "texts", texts)
        # These two calls only validate the conditions.
        self.to_q_for_state(self.state)
        self.search_filter()

    def search_filter(self) -> SearchFilter | None:
        """Return the filter for ``search`` and ``message``, or ``None`` if neither is given."""
        text = self.texts.get(SEARCH, "")
        message = self.texts.get(MESSAGE, "")
        return (
            SearchFilter(text=text, message=message, named=self.named) if text or message else None
        )

    @property
    def state(self) -> JobState | None:
        """The state that the conditions select, or ``None`` for all states."""
        text = self.texts.get(STATE)
        if text:
            return parse_job_state(text)
        return JobState.SCHEDULED if TIMING in self.texts else None

    def to_q_for_state(self, state: JobState | None) -> Q:
        """Return these filters as a ``Q`` for the jobs in ``state``.

        ``None`` means any state. The text search is not included.
        """
        condition = Q() if state is None else Q(state=state.value)
        for name, job_filter in FILTERS.items():
            text = self.texts.get(name)
            if text and name == "fingerprint" and self.texts.get(DISMISSED) in {"yes", "any"}:
                condition &= fingerprint_condition(text, with_dismissed=True)
            elif text and job_filter.condition:
                condition &= job_filter.condition(text)
        if text := self.texts.get(TIMING):
            condition &= timing_condition(text, now=self.now)
        for name, lookup in ((SINCE, "gte"), (UNTIL, "lte")):
            if instant := self._parse_time_filter(name):
                ended = Q(**{f"terminal_at__{lookup}": instant})
                unfinished = Q(terminal_at__isnull=True, **{f"created_at__{lookup}": instant})
                for_state = ended if state in TERMINAL_JOB_STATES else unfinished
                condition &= (ended | unfinished) if state is None else for_state
        return condition

    def scan_range_condition(self, *, by_name: bool = False) -> Q | None:
        """Return the range of jobs that a list must scan, or ``None`` if it needs no scan.

        The range is the part of these filters that an index serves. For example, to list the
        succeeded jobs of one queue that have some tag, it is all succeeded jobs of that queue.
        ``by_name`` is true if a search term also narrows the list to some job types.
        """
        state = self.state
        has_own_index = bool(self.texts.keys() & _FILTERS_WITH_OWN_INDEX)
        # These select few enough jobs that only a search for a text or a message needs a scan.
        if has_own_index or state in {JobState.LEASED, JobState.AWAITING}:
            return self.to_q_for_state(state) if self.search_filter() else None
        if not self._has_unserved_filter(by_name=by_name):
            return None
        if state is None:
            range_filters = self._filters_served_by_type_index()
        else:
            range_filters = _filters_served_by_state_index(state)
        condition = self._condition_for_filters(range_filters, state)
        if state is None and (until := self._parse_time_filter(UNTIL)):
            # IDs begin with their time, so the primary key can skip the jobs that are too new.
            condition &= Q(pk__lt=min_id_for_time(min(until, self.now) + _MAX_CLOCK_SKEW))
        return condition

    def _has_unserved_filter(self, *, by_name: bool) -> bool:
        """Return whether a filter is served by neither the index of types nor that of the state."""
        # A list may use both kinds of filter without a scan. The database then takes the index of
        # types for a rare type, and otherwise that of the state.
        served = self._filters_served_by_type_index()
        if (state := self.state) is not None:
            served |= _filters_served_by_state_index(state)
        used = {*self.texts, "type"} if by_name else set(self.texts)
        return bool(used - served)

    def _filters_served_by_type_index(self) -> set[str]:
        """Return ``{"type"}``, or nothing if the type is a prefix such as ``orders.*``."""
        return set() if self.texts.get("type", "").endswith("*") else {"type"}

    def indexed_condition(self, state: JobState) -> Q:
        """Return the part of these filters that the index of ``state`` serves."""
        return self._condition_for_filters(_filters_served_by_state_index(state), state)

    def segments_for_state(self, state: JobState | None) -> Sequence[Segment]:
        """Return how to page by index through the matching jobs in ``state``."""
        return pagination_segments_for_state(state, in_one_queue="queue" in self.texts)

    def segment_for_indexed_filter(self) -> Segment | None:
        """Return a segment that reads the jobs of one of these filters in all states.

        That takes a filter with its own index, or else one exact job type. Returns ``None`` if
        there is neither. A filter's own index only has to find the jobs, in any order, so its
        segment has no columns to order by.
        """
        for name in _FILTERS_WITH_OWN_INDEX:
            if name in self.texts:
                return Segment(columns=(), condition=self._condition_for_filters({name}, None))
        name = self.texts.get("type", "*")
        if name.endswith("*"):
            return None
        # Given an equality, the planner may walk the primary key past the jobs of all other types.
        return Segment(columns=("wire_name", "id"), condition=Q(wire_name__range=(name, name)))

    def _condition_for_filters(self, names: Collection[str], state: JobState | None) -> Q:
        if "fingerprint" in names:  # Its meaning depends on that other filter.
            names = {*names, DISMISSED}
        texts = {name: text for name, text in self.texts.items() if name in names}
        return JobConditions(texts, self.now).to_q_for_state(state)

    def tenants_matching_about(self) -> list[str]:
        """Return the tenants that have matching jobs, if the ``about`` filter is ambiguous.

        If each tenant has its own table of orders, ``shop.order:42`` is a different order in each
        of them. Lists then name the tenants, and bulk actions refuse to span several.

        Each tenant is given by its tag, and the public schema as ``""``. The list is empty if
        nothing is ambiguous: the caller is inside one tenant, or all tenants share the model.
        """
        about = self.texts.get("about")
        tenants = import_tenants_module()
        if (
            not (about and tenants)
            or tenants.current_non_public_schema()
            or not tenants.is_per_tenant_model(about)
        ):
            return []
        jobs = Job.objects.using(get_config().database).filter(self.to_q_for_state(self.state))
        with stream_rows(jobs.values_list("tags", flat=True).distinct()) as tag_rows:
            return sorted({_format_tenant_tags(extract_tenant_tags(tags)) for tags in tag_rows})

    def _parse_time_filter(self, name: str) -> datetime | None:
        text = self.texts.get(name)
        return parse_datetime_or_age(text, option=name, now=self.now) if text else None


def _format_tenant_tags(tenant: Mapping[str, object]) -> str:
    # Jobs of earlier releases have only the carried tag, so the tenant's key is a last resort.
    names = sorted(name for name in tenant if name.startswith(CARRY_TAG_PREFIX)) or tenant
    return " ".join(f"{name}={tenant[name]}" for name in names)
