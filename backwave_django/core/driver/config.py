"""The configuration of one driver."""

from collections.abc import Mapping
from dataclasses import dataclass, field
from datetime import timedelta
from uuid import UUID

from backwave_django.core.durations import clamp_seconds_to_duration
from backwave_django.core.groups import GroupSettings, PumpStopConditions
from backwave_django.core.lifecycle.job import LeasedJob
from backwave_django.core.lifecycle.retries import RetryPolicies
from backwave_django.core.limits.keys import DeclaredLimits


@dataclass(frozen=True, kw_only=True)
class DriverConfig(GroupSettings):
    """The settings by which one pump decides: its worker group's, and its job types' options.

    - ``declared``: the limits and windows from code and settings.
    - ``retries``, ``timeouts``: those of the job types, by job name.
    - ``no_retry_on_timeout``: the job types that are not retried after a timeout.
    - ``own_process``, ``on_loop``: the job types that get a new process for each attempt, and
      those that run on the event loop.
    - ``batch_sizes``: the most items per call, for the job types with batches.
    - ``ends_batch_waits``: true if jobs never wait for their batches while the pump is idle. A pump
      that stops when idle behaves so anyway.
    - ``job_versions``: the newest payload version of each job type whose scheduled runs this pump
      enqueues. With ``None``, it enqueues none.
    - ``purges``: false if everything is kept forever.
    - ``runs_in_real_time``: false in the test harness, where nothing can be left for a later poll.
    - ``is_debugging``: true under ``runpumps --pdb``, where no attempt times out.
    - ``awaits_first_process``: true if the pump claims nothing before ``FirstStartEnded``.
    - ``exit_ends_process``: true if the pump stops by itself, and its exit also ends the functions
      that have timed out. It is false if other pumps may keep the process alive.
    - ``progress_interval``: how often the pump stores progress and asks for cancellations, once a
      job has run that long. With ``None``, it does so only when it renews leases.
    """

    pump_id: UUID
    retries: RetryPolicies = field(default_factory=RetryPolicies)
    declared: DeclaredLimits = field(default_factory=DeclaredLimits)
    timeouts: Mapping[str, timedelta] = field(default_factory=dict)
    no_retry_on_timeout: frozenset[str] = frozenset()
    own_process: frozenset[str] = frozenset()
    on_loop: frozenset[str] = frozenset()
    batch_sizes: Mapping[str, int] = field(default_factory=dict)
    ends_batch_waits: bool = False
    job_versions: Mapping[str, int] | None = None
    purges: bool = True
    runs_in_real_time: bool = True
    is_debugging: bool = False
    awaits_first_process: bool = False
    exit_ends_process: bool = False
    progress_interval: timedelta | None = None
    stop: PumpStopConditions = field(default_factory=PumpStopConditions)

    def resolve_timeout(self, job: LeasedJob) -> timedelta | None:
        """Return the timeout of an attempt.

        The job's own timeout takes precedence over its type's, and that over the group's.
        """
        if self.is_debugging:
            return None
        if job.own_timeout_seconds is not None:
            return clamp_seconds_to_duration(job.own_timeout_seconds)
        return self.timeouts.get(job.wire_name, self.timeout)
