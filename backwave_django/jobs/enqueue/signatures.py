"""``Signature``: a job type with options and arguments, to enqueue later or repeatedly.

``job.s(...)`` creates one, and workflows, schedules and ``ctx.gather`` take them. A signature
remembers the tenant in which it was created, and refuses to be enqueued in another. It also
remembers the ``owned_by`` block around it, so that its job gets that owner after the block too.
"""

from collections.abc import Callable, Mapping
from dataclasses import dataclass, field
from datetime import datetime, timedelta
from inspect import currentframe
from typing import TYPE_CHECKING, Any, NoReturn, Protocol

from backwave_django import api_suggestions
from backwave_django.core.errors import InvalidOption
from backwave_django.core.lifecycle.job import LINE_POLICIES, NewJob
from backwave_django.core.schedules.rules import ScheduleRule
from backwave_django.core.schedules.schedule import CatchUp, ScheduleSpec
from backwave_django.jobs.enqueue.owners import (
    Scope,
    get_scope_of_block,
    is_marked_by_block,
    resume_block,
)
from backwave_django.jobs.handles import JobHandle
from backwave_django.jobs.payload.extended_types import SECRET_TAG
from backwave_django.jobs.runtime.context import is_event_loop_running
from backwave_django.jobs.tags import carry_hooks


class _JobTypeWithOptions(Protocol):
    """The part of ``BoundOptions`` that ``Signature`` needs.

    It is a protocol to avoid an import cycle.
    """

    @property
    def label(self) -> str: ...
    @property
    def wire_name(self) -> str: ...
    @property
    def job_type(self) -> object: ...
    def takes(self, parameter: str) -> bool: ...
    def one_off_option(self) -> str | None: ...
    def _get_delay(self) -> timedelta | None: ...
    def _states_owner(self) -> bool: ...
    def _inherits_owner(self, args: tuple[Any, ...], kwargs: Mapping[str, Any]) -> bool: ...
    def _get_stated_mark(self) -> bool | None: ...
    def new_job(
        self,
        args: tuple[Any, ...],
        kwargs: Mapping[str, Any],
        *,
        now: Callable[[], datetime] | None = None,
        include_carried_values: bool = True,
    ) -> NewJob: ...
    def enqueue(self, *args: Any, **kwargs: Any) -> JobHandle: ...


def _get_owning_tenant() -> str | None:
    """Return the tenant that a new signature belongs to.

    That is the current tenant, but ``None`` during an import, because a module belongs to no
    tenant.
    """
    tenant = carry_hooks.tenant()
    return None if tenant is None or is_called_during_import() else tenant


def _get_owning_block() -> Scope | None:
    """Return the ``owned_by`` block around a new signature, or ``None`` during an import."""
    block = get_scope_of_block()
    return None if block is None or is_called_during_import() else block


def is_called_during_import() -> bool:
    """Return whether the caller runs because a module is being imported."""
    frame = currentframe()
    while frame is not None and frame.f_globals.get("__name__") != "importlib._bootstrap":
        frame = frame.f_back
    return frame is not None


@api_suggestions.suggest_on_attribute_error(api_suggestions.SIGNATURE_ATTRIBUTE_SUGGESTIONS)
@dataclass(frozen=True, slots=True)
class Signature[R = Any]:
    """A job type with arguments, such as ``cleanup.s(30)``, that you can enqueue many times.

    >>> call = add.s(1, 2)
    >>> call.wire_name
    'add'
    """

    caller: _JobTypeWithOptions
    args: tuple[Any, ...] = field(repr=False)
    kwargs: Mapping[str, Any] = field(repr=False)
    _tenant: str | None = field(
        default_factory=_get_owning_tenant, init=False, repr=False, compare=False
    )
    _block: Scope | None = field(
        default_factory=_get_owning_block, init=False, repr=False, compare=False
    )

    def enqueue(self) -> JobHandle[R]:
        """Enqueue one job with these arguments. See ``BoundOptions.enqueue``."""
        self._check_same_tenant()
        with resume_block(self._block):
            return self.caller.enqueue(*self.args, **self.kwargs)

    if not TYPE_CHECKING:

        def __or__(self, _other: object) -> NoReturn:
            raise TypeError("calls do not support |: use backwave.chain(first.s(), second.s())")

    def new_job(self) -> NewJob:
        """Build the job for this call, without storing it.

        Raises the same errors as ``enqueue``.
        """
        return self._build_job(None)

    def _build_job(self, now: Callable[[], datetime] | None) -> NewJob:
        """``new_job`` with the clock from which a delay counts."""
        self._check_same_tenant()
        with resume_block(self._block):
            return self.caller.new_job(self.args, self.kwargs, now=now)

    def _check_same_tenant(self) -> None:
        """Raise ``InvalidOption`` if this signature was created in another tenant."""
        if self._tenant is None or (current_tenant := carry_hooks.tenant()) == self._tenant:
            return
        # Outside a job, an event loop has no tenant, so the check cannot be made there.
        if current_tenant is None and is_event_loop_running():
            return
        tenant_label = "the public schema" if current_tenant is None else repr(current_tenant)
        hint = (
            f"was created in the tenant {self._tenant!r}, but would run in {tenant_label}: "
            "enqueue it, or add it to a workflow, inside the tenant in which you create it"
        )
        raise InvalidOption("call", self.wire_name, hint)

    def new_step(self) -> NewJob:
        """Return the job to insert as a step of a workflow. Raises ``InvalidOption``."""
        job = self.new_job()
        if (policy := job.if_duplicate) in LINE_POLICIES:
            # Such a job waits for the previous one with its unique key. That job could be waiting
            # for this workflow, and then neither would ever start.
            hint = f"a step cannot have debounce or if_duplicate='{policy}': enqueue it from a step"
            raise InvalidOption("step", job.wire_name, hint)
        return job

    @property
    def wire_name(self) -> str:
        """The name of the job type."""
        return self.caller.wire_name

    def check_schedulable(self) -> None:
        """Raise ``InvalidOption`` for an option that no job of a schedule can have."""
        option = self.caller.one_off_option()
        if option is not None:
            hint = "a schedule can only set the queue, priority, tags, about and owner of its jobs"
            if option == "unique":
                hint += ": schedule a small job that enqueues this one"
            raise InvalidOption("job", option, hint)

    def _inherits_owner(self) -> bool:
        """Return whether neither the options nor the job type give this call an owner."""
        with resume_block(self._block):
            return self.caller._inherits_owner(self.args, self.kwargs)  # noqa: SLF001 - not for users

    def _find_stated_mark(self, owner: str | None) -> bool | None:
        """Return the ``even_if_closed`` from the options or an ``owned_by`` block, or ``None``."""
        if (mark := self.caller._get_stated_mark()) is not None:  # noqa: SLF001 - not for users
            return mark
        with resume_block(self._block):
            return True if is_marked_by_block(owner) else None

    def schedule_spec(
        self,
        name: str | None,
        *,
        rule: ScheduleRule,
        catch_up: CatchUp,
        no_overlap: bool,
        include_carried_values: bool = False,
    ) -> ScheduleSpec:
        """Return a schedule that runs this call. Its ``name`` defaults to the job name.

        With ``include_carried_values``, its jobs get the current values of ``CARRY``. Raises the
        errors of ``enqueue`` for arguments that do not fit or cannot be stored.
        """
        if include_carried_values:  # The values must be those of the signature's own tenant.
            job = self.new_job()
        else:
            job = self.caller.new_job(self.args, self.kwargs, include_carried_values=False)
        if SECRET_TAG in job.payload:  # Each migrate or save would change its ciphertext.
            hint = "a schedule cannot have secret arguments: let the job function look them up"
            raise InvalidOption("job", job.wire_name, hint)
        return ScheduleSpec(
            name=job.wire_name if name is None else name,
            rule=rule,
            wire_name=job.wire_name,
            queue=job.queue,
            payload=job.payload,
            payload_version=job.payload_version,
            priority=job.priority,
            tags=job.tags,
            limit_key=job.limit_key,
            share=job.share,
            about=job.about,
            # An empty owner means that the caller has asked for none, rather than not given one.
            job_owner="" if job.is_shared else job.owner,
            even_if_closed=job.exemption is not None,
            catch_up=catch_up,
            no_overlap=no_overlap,
        )
