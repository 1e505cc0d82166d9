"""``workflow``, ``chain`` and ``parallel``, which enqueue jobs that wait for each other.

A ``Workflow`` collects jobs in a ``with`` block, and inserts them atomically when the block ends.
``chain`` and ``parallel`` build an immutable ``Graph``, whose ``enqueue`` fills such a workflow.
"""

# Django's ``Task`` is generic only for type checkers.
from __future__ import annotations

import json
from collections.abc import Callable, Generator, Iterable, Mapping, Sequence
from functools import partial
from typing import Any, Final, Protocol, Self, overload
from uuid import UUID

from asgiref.sync import sync_to_async
from django.core.exceptions import SynchronousOnlyOperation
from msgspec.structs import replace
lazy from django.tasks.base import Task

from backwave_django import api_suggestions, telemetry
from backwave_django.core.bounds import MAX_NAMED_STEPS_BYTES, MAX_STEP_CHARS, MAX_WORKFLOW_CHARS
from backwave_django.core.errors import InvalidOption, UsageError, WorkflowClosed
from backwave_django.core.lifecycle.job import EdgeMode, NewJob
from backwave_django.core.lifecycle.workflows import NewWorkflow
from backwave_django.jobs import ports
from backwave_django.jobs.enqueue.enqueue import warn_if_in_other_database_transaction
from backwave_django.jobs.enqueue.options import parse_parent_job_ids
from backwave_django.jobs.enqueue.owners import exempt_if_cleanup
from backwave_django.jobs.enqueue.signatures import Signature
from backwave_django.jobs.handles import JobHandle, WorkflowHandle, set_enqueued
from backwave_django.jobs.ids import new_id
from backwave_django.jobs.runtime.context import note_enqueue
from backwave_django.jobs.tags import STEP_DELAY_TAG, TagValue, carry_hooks, encode_tags
from backwave_django.jobs.tasks.adapter import task_to_job_type
from backwave_django.jobs.validators import check_enum_member, check_key

type After = JobHandle | UUID | Sequence[JobHandle | UUID]
type Element = Signature | Graph
type Handles = tuple[JobHandle, ...]


_STEP_HINT = "pass a job type, its options, or a call: flow.add(charge.s(42), after=ok)"
_ELEMENT_HINT: Final = "pass calls, chains and groups: chain(fetch.s(1), parse.s())"


class WorkflowStepJobType[**P, R](Protocol):
    """A job type, with or without ``options()``, as ``Workflow.add`` takes it."""

    def s(self, *args: P.args, **kwargs: P.kwargs) -> Signature[R]:
        """Return this job with its arguments, to enqueue later."""


class _SyncThreadContextSnapshot:
    """The ``CARRY`` values and tenant of the sync thread when ``async with workflow()`` began.

    Steps are added on the event loop, which may not see the thread's values, such as the tenant.
    """

    def __init__(self, read: Callable[[], Mapping[str, TagValue]]) -> None:
        #: What the event loop saw when the block began.
        self.loop_values: Mapping[str, TagValue] = {}
        self._values = read()
        self._tenant = carry_hooks.tenant()

    def apply_to_jobs(self, jobs: Iterable[NewJob]) -> list[NewJob]:
        """Return ``jobs`` with the sync thread's ``CARRY`` tags added.

        Tags that the ``async with`` block has changed keep their values.
        """
        if carry_hooks.tenant() != self._tenant:
            raise UsageError(
                "the tenant changed inside `async with backwave.workflow(...)`: use a plain `with` "
                "in synchronous code"
            )
        return [replace(job, tags=self._merge_tags(json.loads(job.tags))) for job in jobs]

    def _merge_tags(self, job_tags: dict[str, TagValue]) -> str:
        # A job has got its carried values from the event loop. Where one is still what the loop saw
        # at the start, the block has not set it, so the thread's value replaces it.
        names = {**self.loop_values, **self._values}
        unchanged = {name for name in names if job_tags.get(name) == self.loop_values.get(name)}
        own_tags = {name: value for name, value in job_tags.items() if name not in unchanged}
        return encode_tags({**self._values, **own_tags})


class Workflow:
    """A group of jobs that depend on each other. Add steps inside a ``with`` block.

    All steps are enqueued together at the end of the block, inside the current transaction. If the
    block raises an exception, nothing is enqueued. ``async with`` works too.

    If unique keys make every step a duplicate, no workflow is stored, and its handle raises
    ``WorkflowGone``.

    >>> with backwave.workflow("sums") as flow:
    ...     first = flow.add(add, 1, 2)
    ...     second = flow.add(add, 3, 4, after=first)
    >>> second.state
    <JobState.AWAITING: 'awaiting'>
    """

    def __init__(self, name: str) -> None:
        self.name = check_key("name", name, max_chars=MAX_WORKFLOW_CHARS)
        self.id = new_id()
        self._jobs: list[NewJob] = []
        self._handles: list[JobHandle] = []
        self._named_steps: dict[str, JobHandle] = {}
        self._named_steps_bytes = 0
        # This is ``None`` before the ``with`` block, true inside it, and false after it.
        self._is_open: bool | None = None
        self._thread_values: _SyncThreadContextSnapshot | None = None

    def __repr__(self) -> str:
        return f"<workflow {self.name!r} {self.id}>"

    def __enter__(self) -> Self:
        if self._is_open is not None:
            raise WorkflowClosed(f"{self!r} has already been used; create a new one")
        self._is_open = True
        return self

    def __exit__(self, error_type: type[BaseException] | None, *_: object) -> None:
        self._is_open = False
        if error_type is None and self._jobs:
            if self._thread_values is not None:
                self._jobs = self._thread_values.apply_to_jobs(self._jobs)
            self._insert_workflow()

    async def __aenter__(self) -> Self:
        if carry_hooks.read is not None:
            self._thread_values = await sync_to_async(_SyncThreadContextSnapshot)(carry_hooks.read)
            # Reading the values may need a query for the tenant's primary key, which the event loop
            # cannot run. So the thread has to read them first.
            self._thread_values.loop_values = carry_hooks.read()
        return self.__enter__()

    async def __aexit__(self, error_type: type[BaseException] | None, *_: object) -> None:
        await sync_to_async(self.__exit__)(error_type)

    @property
    def handle(self) -> WorkflowHandle:
        """The workflow's handle.

        Use it to read, cancel or retry the workflow after it was enqueued.
        """
        return WorkflowHandle(self.id)

    @property
    def steps(self) -> Mapping[str, JobHandle]:
        """The handles of the named steps, by name."""
        return dict(self._named_steps)

    @overload
    def add[R](
        self,
        step: Signature[R],
        /,
        *,
        after: After = (),
        after_mode: EdgeMode | str = EdgeMode.ON_SUCCESS,
        name: str | None = None,
    ) -> JobHandle[R]: ...
    @overload
    def add[**P, R](
        self, step: WorkflowStepJobType[P, R] | Task[P, R], /, *args: P.args, **kwargs: P.kwargs
    ) -> JobHandle[R]: ...
    @overload
    def add[R](
        self,
        step: WorkflowStepJobType[..., R] | Task[..., R],
        /,
        *args: Any,
        after: After,
        **kwargs: Any,
    ) -> JobHandle[R]: ...
    def add(self, step: Any, /, *args: Any, **kwargs: Any) -> JobHandle[Any]:
        """Add one step and return its handle. Pass the handle to later steps as ``after``.

        There are two forms. ``flow.add(charge, order_id, after=ok)`` takes a job type and its
        arguments. ``flow.add(charge.s(order_id), after=ok, name="pay")`` takes a call, which type
        checkers understand, and can give the step a name for ``ctx.output_of("pay")``. ``after``
        can also name jobs outside the workflow.

        Raises ``InvalidOption``, and the same errors as ``enqueue``.
        """
        if not self._is_open:
            raise WorkflowClosed(f"{self!r} only accepts steps inside its `with` block")
        if isinstance(step, Signature):
            return self._add_signature(step, *args, **kwargs)
        step = task_to_job_type(step)
        if not callable(getattr(step, "s", None)):
            raise InvalidOption("step", step, _STEP_HINT)
        has_after = "after" in kwargs
        after = kwargs.pop("after", ())
        call = step.s(*args, **kwargs)
        if has_after and call.caller.takes("after"):
            raise InvalidOption(
                "after", after, f"{call} has a parameter with this name; {_STEP_HINT}"
            )
        if "after_mode" in kwargs and not call.caller.takes("after_mode"):
            # A decorator or ``**kwargs`` would accept it as an argument.
            hint = 'needs a call: flow.add(alarm.s(42), after=ok, after_mode="on_any")'
            raise InvalidOption("after_mode", kwargs["after_mode"], hint)
        return self._add_signature(call, after=after)

    def _add_signature[R](
        self,
        call: Signature[R],
        *,
        after: object = (),
        after_mode: EdgeMode | str = EdgeMode.ON_SUCCESS,
        name: str | None = None,
    ) -> JobHandle[R]:
        mode = check_enum_member(EdgeMode, after_mode, "after_mode")
        if name is not None:
            self._check_and_count_name(name)
        parents = tuple((parent, mode) for parent in parse_parent_job_ids(after))
        job = call.new_step()
        # A job stores only its due time, but a restart of the workflow needs the delay again.
        if delay := call.caller._get_delay():  # noqa: SLF001 - not for users
            tags = json.loads(job.tags) | {STEP_DELAY_TAG: delay.total_seconds()}
            job = replace(job, tags=encode_tags(tags))
        job = exempt_if_cleanup(replace(job, workflow=self.id, parents=(*parents, *job.parents)))
        handle: JobHandle[R] = JobHandle(job.id)
        self._jobs.append(job)
        self._handles.append(handle)
        if name is not None:
            self._named_steps[name] = handle
        return handle

    def _check_and_count_name(self, name: str) -> None:
        if check_key("name", name, max_chars=MAX_STEP_CHARS) in self._named_steps:
            raise InvalidOption("name", name, "another step of this workflow has this name")
        # The step has no ID yet, so measure with the workflow's, which has the same length.
        size = self._named_steps_bytes + len(json.dumps({name: str(self.id)}))
        if size > MAX_NAMED_STEPS_BYTES:
            hint = (
                f"the names and IDs of a workflow's named steps may take {MAX_NAMED_STEPS_BYTES:,} "
                "bytes as JSON: use shorter names, or name only the steps whose output you read"
            )
            raise InvalidOption("name", name, hint)
        self._named_steps_bytes = size

    def _insert_workflow(self) -> None:
        store = ports.get_ports().enqueue_store
        steps = {name: handle.id for name, handle in self._named_steps.items()}
        new_workflow = NewWorkflow(id=self.id, name=self.name, steps=steps)
        warn_if_in_other_database_transaction("a workflow")
        note_enqueue(self._jobs)
        try:
            insert = carry_hooks.with_tenant_key_check(partial(store.start_workflow, new_workflow))
            results = telemetry.insert_in_producer_span(self._jobs, insert)
        except SynchronousOnlyOperation:
            raise SynchronousOnlyOperation(
                f"inserting {self!r} from async code would block the event loop; use "
                "`async with backwave.workflow(...)`, or await the aenqueue of a chain"
            ) from None
        for handle, enqueued in zip(self._handles, results, strict=True):
            set_enqueued(handle, enqueued)


def workflow(name: str) -> Workflow:
    """Create a workflow: ``with backwave.workflow("checkout") as flow: ...``.

    The name has 1 to 200 characters and does not have to be unique. Raises ``InvalidOption``.

    >>> with backwave.workflow("sums") as flow:
    ...     step = flow.add(add, 1, 2)
    >>> flow.handle.name
    'sums'
    """
    return Workflow(name)


@api_suggestions.suggest_on_attribute_error(api_suggestions.GRAPH_ATTRIBUTE_SUGGESTIONS)
class Graph:
    """Calls that run in order or in parallel. ``chain`` and ``parallel`` return one.

    A graph is immutable. You can enqueue it many times, and use it inside another graph.

    >>> graph = backwave.chain(add.s(1, 2)).then(add.s(3, 4))
    >>> graph.enqueue(name="sums").name
    'sums'
    """

    def __init__(self, elements: tuple[Element, ...], *, is_parallel: bool) -> None:
        self._elements = elements
        self._is_parallel = is_parallel

    def __repr__(self) -> str:
        fragments: list[str] = []
        pending: list[Element | str] = [self]
        while pending:
            element = pending.pop()
            if isinstance(element, Graph):
                fragments.append("parallel(" if element._is_parallel else "chain(")  # noqa: SLF001 - the same class
                # Put a comma before each element, and drop the first comma.
                separated = [item for inner in element._elements for item in (", ", inner)][1:]  # noqa: SLF001 - the same class
                pending.extend((")", *reversed(separated)))
            else:
                fragments.append(element if isinstance(element, str) else repr(element))
        return "".join(fragments)

    def then(self, *parts: Element) -> Graph:
        """Return a graph that runs this one, and then each of ``parts`` in order."""
        return Graph((self, *_flatten_and_validate_elements(parts)), is_parallel=False)

    def place(self, flow: Workflow, after: tuple[JobHandle, ...] = ()) -> tuple[JobHandle, ...]:
        """Add the graph's calls to ``flow``.

        Returns the handles that the next step must wait for.
        """
        # Each ``then`` nests one level deeper, so recursion would overflow the stack after a few
        # hundred. Instead, ``walkers`` is a stack with one generator for each graph that is being
        # placed.
        walkers = [self._walk_elements_with_parents(after)]
        # The last jobs of the element that was just placed, or ``None`` to start a new generator.
        last_jobs = None
        while walkers:
            try:
                element, parents = walkers[-1].send(last_jobs)  # type: ignore[arg-type]  # None starts it
            except StopIteration as stop:
                walkers.pop()
                last_jobs = after = stop.value
                continue
            if isinstance(element, Graph):
                walkers.append(element._walk_elements_with_parents(parents))  # noqa: SLF001 - the same class
                last_jobs = None
            else:
                last_jobs = (flow.add(element, after=parents),)
        return after

    def _walk_elements_with_parents(
        self, after: Handles
    ) -> Generator[tuple[Element, Handles], Handles, Handles]:
        """Yield each element of this graph with the jobs that it must wait for.

        The caller sends back the last jobs of that element. The generator returns the last jobs of
        the whole graph.
        """
        if not self._is_parallel:
            for element in self._elements:
                after = yield element, after
            return after
        last_jobs: list[JobHandle] = []
        for element in self._elements:
            last_jobs.extend((yield element, after))
        # After an empty group, the next step waits for whatever came before the group.
        return tuple(dict.fromkeys(last_jobs)) or after

    def enqueue(self, *, name: str | None = None) -> WorkflowHandle:
        """Enqueue all calls as one workflow, in the current transaction, and return its handle.

        The admin shows ``name``. Without one, the workflow is named after its first call. A graph
        without calls inserts nothing.
        """
        with Workflow(name or self._build_default_name()) as flow:
            self.place(flow)
        return flow.handle

    async def aenqueue(self, *, name: str | None = None) -> WorkflowHandle:
        """``enqueue`` for async code."""
        return await sync_to_async(self.enqueue)(name=name)

    def _build_default_name(self) -> str:
        """Return the default workflow name.

        It consists of the first call's job name and the number of other calls.
        """
        first, *others = self.calls() or (None,)
        if first is None:
            return "nothing"
        suffix = f" + {len(others)}" if others else ""
        return first.wire_name[: MAX_WORKFLOW_CHARS - len(suffix)] + suffix

    def calls(self) -> tuple[Signature, ...]:
        """Return every call, in the order in which they are inserted."""
        signatures: list[Signature] = []
        pending: list[Element] = [self]
        while pending:
            element = pending.pop()
            if isinstance(element, Graph):
                pending.extend(reversed(element._elements))  # noqa: SLF001 - the same class
            else:
                signatures.append(element)
        return tuple(signatures)


def chain(*parts: Element | Iterable[Element]) -> Graph:
    """Return a graph whose calls run in order. Each starts when the one before has succeeded.

    Outputs are not passed on as arguments. Read them with ``ctx.output_of``. Raises
    ``InvalidOption``.

    >>> flow = backwave.chain(divide.s(1, 0), add.s(3, 4)).enqueue()
    >>> harness.run_until_idle(), flow.refresh().status
    (1, <WorkflowStatus.FAILED: 'failed'>)
    """
    return Graph(_flatten_and_validate_elements(parts), is_parallel=False)


def parallel(*parts: Element | Iterable[Element]) -> Graph:
    """Return a graph whose calls can run at the same time. Use ``then`` to wait for all of them.

    Raises ``InvalidOption``.

    >>> flow = backwave.parallel(add.s(n, n) for n in range(3)).then(add.s(0, 0)).enqueue()
    >>> harness.run_until_idle()
    4
    """
    return Graph(_flatten_and_validate_elements(parts), is_parallel=True)


def _flatten_and_validate_elements(elements: Iterable[Any]) -> tuple[Element, ...]:
    flattened: list[Element] = []
    for element in elements:
        if isinstance(element, Signature | Graph):
            flattened.append(element)
        elif isinstance(element, Iterable) and not isinstance(element, str | bytes):
            flattened.extend(_flatten_and_validate_elements(element))
        else:
            raise InvalidOption("part", element, _ELEMENT_HINT)
    return tuple(flattened)
