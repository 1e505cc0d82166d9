"""The settings of a worker group, and the rule for when its pumps stop."""

from collections.abc import Mapping
from dataclasses import dataclass
from datetime import timedelta
from typing import Final

from msgspec import Struct

from backwave_django.core.bounds import MAX_BATCH, MAX_DEFAULT_BATCH_SIZE, MAX_QUEUE_CHARS
from backwave_django.core.durations import MIN_POSITIVE_DURATION, format_exact_duration
from backwave_django.core.lifecycle.retention import JobRetention
from backwave_django.core.lifecycle.retries import Retry
from backwave_django.core.settings.fields import (
    DerivedDefault,
    NestedSection,
    SettingsSection,
    setting,
)
from backwave_django.core.settings.validators import (
    allow_none,
    choice_validator,
    duration_validator,
    integer_validator,
    invalid_value_error,
    string_validator,
)

#: The names of queues in strict order, or the weight of each.
type QueueOrder = tuple[str, ...] | Mapping[str, int]

SECOND: Final = timedelta(seconds=1)
_validate_queue_name: Final = string_validator(maximum=MAX_QUEUE_CHARS)
_validate_weight: Final = integer_validator()


def _validate_queues(value: object, name: str) -> QueueOrder:
    if isinstance(value, str):
        value = value.split(",")
    if not isinstance(value, Mapping | list | tuple) or not value:
        raise invalid_value_error(
            name, value, 'a list of queues, such as ["default"], or {queue: weight}'
        )
    names = tuple(_validate_queue_name(queue, f"A queue in {name}") for queue in value)
    if len(set(names)) < len(names):
        raise invalid_value_error(name, value, "a list that names each queue once")
    if not isinstance(value, Mapping):
        return names
    weights = (_validate_weight(weight, f'{name}["{queue}"]') for queue, weight in value.items())
    return frozendict(zip(names, weights, strict=True))


def _max_poll_interval_problem(group: GroupSettings) -> str:
    if group.max_poll_interval is None or group.max_poll_interval >= group.poll_interval:
        return ""
    return f"POLL_INTERVAL ({format_exact_duration(group.poll_interval)}) or more, or None"


def _heartbeat_interval_problem(group: GroupSettings) -> str:
    if group.heartbeat_interval < group.lease_duration:
        return ""
    return f"a duration below LEASE_DURATION ({format_exact_duration(group.lease_duration)})"


_DEFAULT_BATCH_SIZE: Final = DerivedDefault(
    lambda group: min(group.pool_size, MAX_DEFAULT_BATCH_SIZE),
    f"`POOL_SIZE`, at most {MAX_DEFAULT_BATCH_SIZE}",
)


# Only a base class, and each generated method adds to the time of ``django.setup()``.
@dataclass(frozen=True, kw_only=True, init=False, repr=False, eq=False)
class JobDefaults(SettingsSection):
    """How jobs run, as set for the project or for one group."""

    retry: Retry = setting(
        NestedSection(Retry),
        Retry(),
        check="E017",
        meaning="The retry policy for job types without a `retry=`.",
    )
    timeout: timedelta | None = setting(
        allow_none(duration_validator(minimum=MIN_POSITIVE_DURATION)),
        None,
        check="E018",
        meaning="How long an attempt may run, for job types without a `timeout=`.",
    )
    connections: str = setting(
        choice_validator("fresh", "persistent", "new_session"),
        "fresh",
        check="E019",
        meaning=(
            'Whether jobs reuse database connections. With `"fresh"`, a connection is reused only '
            "where that isolates jobs as well as a new connection would, for example because "
            "Backwave can reset its session. With "
            '`"persistent"`, connections are reused even if they cannot be reset. With '
            '`"new_session"`, each attempt opens a new connection. See '
            "[Database connections](../how-to/operate/databases.md#database-connections)."
        ),
    )


@dataclass(frozen=True, kw_only=True)
class GroupSettings(JobDefaults):
    """The settings of one worker group."""

    name: str = "default"
    queues: QueueOrder = setting(
        _validate_queues,
        ("default",),
        check="E006",
        meaning=(
            "The queues to serve. A list is served in strict order. A dict of weights, "
            '`{"imports": 6, "reports": 1}`, shares free slots by weight.'
        ),
    )
    pool_size: int = setting(
        integer_validator(),
        20,
        check="E007",
        meaning="How many jobs one pump runs at the same time.",
    )
    pool_type: str = setting(
        choice_validator("threads", "processes"),
        "threads",
        check="E101",
        meaning=(
            'Whether synchronous jobs run on `"threads"`, or in `"processes"` that are reused, and '
            "that a timeout or a cancellation can kill. See [Threads, processes or async jobs]"
            "(../how-to/operate/grow.md#threads-processes-or-async-jobs)."
        ),
    )
    async_threads: int = setting(
        integer_validator(),
        20,
        check="E005",
        meaning="How many threads the async jobs of one pump share for synchronous calls, such as "
        "ORM queries. Each thread can hold a database connection. A pump never uses more of these "
        "threads than `POOL_SIZE`.",
    )
    pumps: int = setting(
        integer_validator(), 1, check="E008", meaning="How many pumps each process has."
    )
    max_claim_batch: int = setting(
        integer_validator(maximum=MAX_BATCH),
        _DEFAULT_BATCH_SIZE,
        check="E009",
        meaning=(
            "The maximum number of jobs per claim. A pump never claims more than it has free slots."
        ),
    )
    max_outcome_batch: int = setting(
        integer_validator(maximum=MAX_BATCH),
        _DEFAULT_BATCH_SIZE,
        check="E010",
        meaning="The maximum number of outcomes per report.",
    )
    poll_interval: timedelta = setting(
        duration_validator(minimum=MIN_POSITIVE_DURATION),
        SECOND,
        check="E011",
        meaning="How often an idle pump polls for jobs, and retries after a database error.",
    )
    max_poll_interval: timedelta | None = setting(
        allow_none(duration_validator(minimum=MIN_POSITIVE_DURATION)),
        None,
        check="E012",
        rule=_max_poll_interval_problem,
        meaning=(
            "If set, an idle pump polls less often: it sleeps until the next job is due, but no "
            "longer than this. If the pump does not know when the next job is due, it doubles "
            "its wait after each poll that finds nothing."
        ),
    )
    maintenance_interval: timedelta = setting(
        duration_validator(minimum=MIN_POSITIVE_DURATION),
        5 * SECOND,
        check="E013",
        meaning="How often a pump checks for expired leases, passed deadlines and due schedules.",
    )
    lease_duration: timedelta = setting(
        duration_validator(minimum=SECOND),
        60 * SECOND,
        check="E014",
        meaning="How long a lease lasts without renewal. Jobs of a killed pump wait at most "
        "this long plus `MAINTENANCE_INTERVAL`.",
    )
    heartbeat_interval: timedelta = setting(
        duration_validator(minimum=MIN_POSITIVE_DURATION),
        DerivedDefault(lambda group: group.lease_duration / 3, "a third of `LEASE_DURATION`"),
        check="E015",
        rule=_heartbeat_interval_problem,
        meaning="How often leases are renewed.",
    )
    shutdown_timeout: timedelta = setting(
        duration_validator(),
        30 * SECOND,
        check="E016",
        meaning="How long running jobs may take to finish when a pump shuts down.",
    )
    retention: JobRetention = setting(
        NestedSection(JobRetention),
        JobRetention(),
        check="E020",
        meaning=(
            "How long finished jobs in the group's queues are kept. If groups that share a queue "
            "differ, the longest time applies."
        ),
    )

    @property
    def uses_processes(self) -> bool:
        """Whether the group's synchronous jobs run in a pool of processes."""
        return self.pool_type == "processes"

    @property
    def weights(self) -> Mapping[str, int] | None:
        """The weight of each queue, or ``None`` for strict order."""
        return self.queues if isinstance(self.queues, Mapping) else None


class PumpStopConditions(Struct, frozen=True, kw_only=True):
    """The conditions on which a pump stops by itself, after its running jobs have ended.

    ``when_idle``: once nothing is due and nothing runs. ``once``: after one claim.
    ``max_jobs``: after that many attempts were begun.

    ``is_embedded`` means that the process does not end with its pumps, as in a web server. A
    shutdown then releases no running job before the ``ProcessExiting`` event.
    """

    when_idle: bool = False
    once: bool = False
    max_jobs: int | None = None
    is_embedded: bool = False

    def __post_init__(self) -> None:
        assert self.max_jobs is None or self.max_jobs >= 1
