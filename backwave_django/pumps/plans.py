"""The plan of one worker process: which groups it runs, and when it ends.

``plan_node`` builds the plan from the settings and the command line, and the ``adapt_`` functions
change it for ``--pdb`` or Celery's prefork pool. For each pump of the plan, ``build_driver_config``
then gives the settings of its driver, and ``pump_info`` its row in the table of pumps.
"""

from collections.abc import Mapping, Sequence
from dataclasses import replace
from datetime import datetime, timedelta
from typing import Any, Final
from uuid import UUID

from django.conf import settings
from msgspec import Struct, field, structs

from backwave_django.conf import Config, GroupSettings
from backwave_django.core.bounds import PROGRESS_INTERVAL
from backwave_django.core.driver.config import DriverConfig
from backwave_django.core.errors import ConfigurationError, JobTimedOut
from backwave_django.core.groups import PumpStopConditions
from backwave_django.core.lifecycle.leases import PumpInfo
from backwave_django.jobs.declare.options import has_option_needed_at_claim
from backwave_django.jobs.declare.registry import PreforkPoolSettings, declared_limits, registry
from backwave_django.jobs.ids import new_id
from backwave_django.logs import SafeLogger
from backwave_django.pumps.identity import ProcessIdentity

logger = SafeLogger("backwave.pump")

#: How long a pool of Celery's tasks waits for them at a shutdown. Celery's own has no limit.
_PREFORK_SHUTDOWN_TIMEOUT: Final = timedelta(days=7)


class NodePlan(Struct, frozen=True, kw_only=True):
    """The worker groups that a process runs, and the conditions under which it ends.

    Above ``max_memory`` bytes, it finishes its jobs and ends, so that its parent replaces it. The
    new process starts only then, because two would need twice the memory when it is already short.
    """

    groups: tuple[GroupSettings, ...]
    stop: PumpStopConditions = field(default_factory=PumpStopConditions)
    max_memory: int | None = None
    prefork: PreforkPoolSettings | None = None
    checks_alerts: bool = True
    finds_dead_pumps: bool = True
    is_debugging: bool = False
    #: Whether the process was started for ``runpumps``, and ends with its last pump. It then
    #: ignores the signals that arrive after that, so that it exits with the pumps' code.
    ends_process: bool = False

    @property
    def slots(self) -> int:
        """How many jobs may run at the same time."""
        return sum(group.pumps * group.pool_size for group in self.groups)


def plan_node(
    config: Config,
    *,
    groups: Sequence[str],
    queues: Sequence[str] | None = None,
    stop: PumpStopConditions | None = None,
) -> NodePlan:
    """Return the plan for running ``groups``. With ``queues``, they serve only these queues.

    Raises ``ConfigurationError`` for a group or queue that does not exist, or a group given twice.
    """
    duplicates = sorted({name for name in groups if groups.count(name) > 1})
    if duplicates:
        raise ConfigurationError(
            f"You passed --group {duplicates[0]} twice.",
            f'Pass it once. For more pumps, set BACKWAVE["GROUPS"]["{duplicates[0]}"]["PUMPS"].',
        )
    selected_groups = [config.group(name) for name in groups]
    if queues is not None:
        selected_groups = _restrict_groups_to_queues(selected_groups, queues)
    return NodePlan(groups=tuple(selected_groups), stop=stop or PumpStopConditions())


def adapt_plan_to_debugger(plan: NodePlan) -> NodePlan:
    """Return ``plan`` for ``--pdb``, which runs one job at a time.

    Raises ``ConfigurationError`` for several groups, because each would run a job.
    """
    if len(plan.groups) > 1:
        raise ConfigurationError(
            "--pdb runs one job at a time, so it cannot run several groups.", "Pass one --group."
        )
    group = replace(plan.groups[0], pumps=1, pool_size=1, pool_type="threads")
    return structs.replace(plan, groups=(group,), is_debugging=True)


def has_prefork_pool() -> bool:
    """Return whether the project uses Celery's prefork pool, where a process runs one job."""
    return registry.source is not None and registry.source.get_prefork_settings() is not None


def adapt_plan_to_prefork(
    plan: NodePlan, pool: PreforkPoolSettings, *, has_max_time: bool
) -> NodePlan:
    """Return ``plan`` for a process of Celery's pool: one job at a time, and a long shutdown.

    ``has_max_time`` says whether ``--max-time`` was passed.

    Raises ``ConfigurationError`` for several groups, because each would run a job, and for a group
    that has a pool of processes itself.
    """
    if any(group.uses_processes for group in plan.groups):
        raise ConfigurationError(
            '"POOL_TYPE": "processes" does not work with Celery\'s "pool": "prefork".',
            "Remove one of them: each runs Celery's tasks in processes.",
        )
    if len(plan.groups) > 1:
        raise ConfigurationError(
            'With Celery\'s "pool": "prefork", a process runs one job at a time.',
            "Start one runpumps for each group.",
        )
    group = replace(plan.groups[0], pumps=1, pool_size=1)
    has_default_timeout = "SHUTDOWN_TIMEOUT" not in group.formatted_values(changed=True)
    if has_default_timeout:
        # A project that passes ``--max-time``, or spells out the default timeout, expects the
        # worker to end in time. So warn it that the pool will wait longer.
        if has_max_time or _is_shutdown_timeout_stated(group):
            logger.warning(
                "Celery's prefork pool waits for all running tasks when it shuts down: to limit "
                "that, give SHUTDOWN_TIMEOUT a value other than its default"
            )
        group = replace(group, shutdown_timeout=_PREFORK_SHUTDOWN_TIMEOUT)
    return structs.replace(plan, groups=(group,), prefork=pool)


def _is_shutdown_timeout_stated(group: GroupSettings) -> bool:
    """Return whether the group's settings name ``SHUTDOWN_TIMEOUT``, even with its default."""
    stated = getattr(settings, "BACKWAVE", {}).get("GROUPS", {}).get(group.name)
    return isinstance(stated, Mapping) and "SHUTDOWN_TIMEOUT" in stated


def build_driver_config(
    group: GroupSettings, *, pump_id: UUID, stop: PumpStopConditions, purges: bool = True
) -> DriverConfig:
    """Return the driver settings for one pump of ``group``.

    With ``purges``, the pump also deletes old jobs.
    """
    return DriverConfig(
        **group.values(),
        name=group.name,
        pump_id=pump_id,
        purges=purges,
        progress_interval=PROGRESS_INTERVAL,
        stop=stop,
        exit_ends_process=stop.when_idle or stop.once,
        **_job_type_config_fields(group),
    )


def pump_info(group: GroupSettings, identity: ProcessIdentity, *, now: datetime) -> PumpInfo:
    """Return the data with which a new pump of ``group`` registers itself."""
    shown_settings = group.formatted_values(changed=True)
    if has_prefork_pool():
        # This is an option of Celery, so no settings of a group show it.
        shown_settings["pool"] = "prefork"
    return PumpInfo(
        **structs.asdict(identity),
        id=new_id(),
        group=group.name,
        node=identity.node,
        queues=tuple(group.queues),
        pool_size=group.pool_size,
        lease_duration=group.lease_duration,
        wire_names=registry.payload_versions(),
        settings=shown_settings,
        limit_keys=registry.limit_keys(),
        started_at=now,
    )


def import_job_type_and_update_config(wire_name: str, config: DriverConfig) -> DriverConfig | None:
    """Import a job type, and return a new ``config`` if the driver must know of its options.

    A pump imports one of Django's tasks only when it claims its first job. This raises whatever
    that import raises.
    """
    job_type = registry.find(wire_name)
    if job_type is None or job_type.wire_name in registry.built_in:
        return None
    must_be_in_config = (
        has_option_needed_at_claim(job_type)
        or job_type.retention  # Its rules must be stored under this name too.
        or job_type.is_async
        or not job_type.retries(JobTimedOut)
    )
    if not must_be_in_config:
        return None  # The worker applies all other options itself.
    # The config has only registered names, but the job may be stored under a dotted path.
    registry.add_alias(wire_name, job_type)
    return replace(config, **_job_type_config_fields(config))


def _job_type_config_fields(group: GroupSettings) -> dict[str, Any]:
    """Return the fields of a ``DriverConfig`` that come from the registered job types."""
    # The names are read first, because other threads may declare types meanwhile, and the entries
    # below must cover each of these names.
    job_versions = dict(registry.payload_versions())
    # These types need a process only so that a timeout can kill them. If the group has a pool,
    # they run there, rather than in a new process or on the event loop.
    pooled = registry.names_needing_any_process() if group.uses_processes else frozenset()
    return {
        "job_versions": job_versions,
        "retries": registry.retry_policies(group.retry),
        "declared": declared_limits(),
        "timeouts": registry.timeouts(),
        "batch_sizes": registry.batch_sizes(),
        "no_retry_on_timeout": registry.names_not_retried_on_timeout(),
        "own_process": registry.own_process_job_names() - pooled,
        "on_loop": registry.async_job_names() - pooled,
    }


def max_shutdown_seconds(plan: NodePlan) -> float:
    """Return how many seconds a graceful shutdown may take at most."""
    longest = max((group.shutdown_timeout for group in plan.groups), default=timedelta(0))
    return longest.total_seconds()


def _restrict_groups_to_queues(
    groups: Sequence[GroupSettings], queues: Sequence[str]
) -> list[GroupSettings]:
    served = {queue for group in groups for queue in group.queues}
    unknown = [queue for queue in queues if queue not in served]
    if unknown or not queues:
        names = ", ".join(repr(name) for name in unknown)
        problem = f"{names}, but no chosen group serves it" if unknown else "no queue"
        group_names = ", ".join(group.name for group in groups)
        raise ConfigurationError(
            f"--queues names {problem}.",
            f"Valid queues of {group_names}: {', '.join(sorted(served))}.",
        )
    queue_names = set(queues)
    return [
        _restrict_group_to_queues(group, queue_names)
        for group in groups
        if queue_names & set(group.queues)
    ]


def _restrict_group_to_queues(group: GroupSettings, queue_names: set[str]) -> GroupSettings:
    names = tuple(queue for queue in group.queues if queue in queue_names)
    weights = group.weights
    return replace(
        group, queues=names if weights is None else {name: weights[name] for name in names}
    )
