"""``backwave.chain`` and ``backwave.parallel``: workflows of a common shape in one line."""

from __future__ import annotations

from collections.abc import Iterable
from typing import TYPE_CHECKING, Any, Final, TypeAlias

from asgiref.sync import sync_to_async

from backwave_django.core.bounds import MAX_WORKFLOW_CHARS
from backwave_django.core.errors import InvalidOption
from backwave_django.jobs.flow import Workflow
from backwave_django.jobs.signatures import Signature

if TYPE_CHECKING:
    from collections.abc import Generator

    from backwave_django.jobs.handle import JobHandle
    from backwave_django.jobs.workflow_handle import WorkflowHandle

    Part: TypeAlias = "Signature | Graph"
    Handles: TypeAlias = "tuple[JobHandle, ...]"

_HINT: Final = "pass calls, chains and groups: chain(fetch.s(1), parse.s())"


class Graph:
    """Calls that run one after the other, or side by side. It may be part of another one.

    It does not change, and may be enqueued any number of times.
    """

    def __init__(self, parts: tuple[Part, ...], *, side_by_side: bool) -> None:
        self._parts = parts
        self._side_by_side = side_by_side

    def __repr__(self) -> str:
        written: list[str] = []
        left: list[Part | str] = [self]
        while left:
            part = left.pop()
            if isinstance(part, Graph):
                written.append("parallel(" if part._side_by_side else "chain(")  # noqa: SLF001 - the same class
                separated = [each for inner in part._parts for each in (", ", inner)][1:]  # noqa: SLF001 - the same class
                left.extend((")", *reversed(separated)))
            else:
                written.append(part if isinstance(part, str) else repr(part))
        return "".join(written)

    def then(self, *parts: Part) -> Graph:
        """Return this, followed by ``parts`` one after the other, each after all before it."""
        return Graph((self, *_checked(parts)), side_by_side=False)

    def place(self, flow: Workflow, after: tuple[JobHandle, ...] = ()) -> tuple[JobHandle, ...]:
        """Add the calls to ``flow``; return the handles that whatever comes next waits for."""
        # Each ``then`` nests one level deeper, so recursion would end after a few hundred.
        placing, ends = [self._placing(after)], None
        while placing:
            try:
                part, parents = placing[-1].send(ends)  # type: ignore[arg-type]  # None starts it
            except StopIteration as done:
                placing.pop()
                ends = after = done.value
                continue
            if isinstance(part, Graph):
                placing.append(part._placing(parents))  # noqa: SLF001 - the same class
                ends = None
            else:
                ends = (flow.add(part, after=parents),)
        return after

    def _placing(self, after: Handles) -> Generator[tuple[Part, Handles], Handles, Handles]:
        """Yield each part with its parents, receive its last steps, and return those of all."""
        if not self._side_by_side:
            for part in self._parts:
                after = yield part, after
            return after
        ends: list[JobHandle] = []
        for part in self._parts:
            ends.extend((yield part, after))
        return tuple(dict.fromkeys(ends)) or after

    def enqueue(self, *, name: str | None = None) -> WorkflowHandle:
        """Insert all of it, or nothing, in the transaction that is open on the jobs' database.

        ``name`` is for people; without one the workflow is named after what it begins with. Of
        a graph without any call nothing is inserted.
        """
        with Workflow(name or self._name()) as flow:
            self.place(flow)
        return flow.handle

    async def aenqueue(self, *, name: str | None = None) -> WorkflowHandle:
        """``enqueue`` for async code."""
        return await sync_to_async(self.enqueue)(name=name)

    def _name(self) -> str:
        """The first call's wire name, and how many calls follow."""
        first, *others = self.calls() or (None,)
        if first is None:
            return "nothing"
        more = f" + {len(others)}" if others else ""
        return first.wire_name[: MAX_WORKFLOW_CHARS - len(more)] + more

    def calls(self) -> tuple[Signature, ...]:
        """Return every call, in the order in which they are inserted."""
        found: list[Signature] = []
        left: list[Part] = [self]
        while left:
            part = left.pop()
            if isinstance(part, Graph):
                left.extend(reversed(part._parts))  # noqa: SLF001 - the same class
            else:
                found.append(part)
        return tuple(found)


def chain(*parts: Part | Iterable[Part]) -> Graph:
    """Return calls that run one after the other. Each starts when the one before succeeded.

    Example: ``chain(fetch.s(1), parse.s(), store.s()).enqueue()``. Outputs are not passed on as
    arguments. Read them with ``ctx.output_of(fetch)``. Raises ``InvalidOption``.
    """
    return Graph(_checked(parts), side_by_side=False)


def parallel(*parts: Part | Iterable[Part]) -> Graph:
    """Return calls that can run at the same time. ``then`` adds calls that wait for all of them.

    Example: ``parallel(resize.s(i) for i in ids).then(publish.s()).enqueue()``. Raises
    ``InvalidOption``.
    """
    return Graph(_checked(parts), side_by_side=True)


def _checked(parts: Iterable[Any]) -> tuple[Part, ...]:
    found: list[Part] = []
    for part in parts:
        if isinstance(part, Signature | Graph):
            found.append(part)
        elif isinstance(part, Iterable) and not isinstance(part, str | bytes):
            found.extend(_checked(part))
        else:
            raise InvalidOption("part", part, _HINT)
    return tuple(found)
