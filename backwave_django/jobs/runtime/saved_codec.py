"""The codec of saved positions and answers. A later attempt must get the same values back.

Beyond the payload codec, it keeps text from ``mark_safe``, and what Backwave's own calls return:
handles, answers, and the result of a task's ``enqueue``. Other readers, such as the admin and older
pumps, get an ID and plain text.
"""

from __future__ import annotations

import json
import re
from datetime import datetime
from typing import Any, Final

from django.utils.module_loading import import_string
from django.utils.safestring import SafeString
from msgspec import convert, to_builtins

from backwave_django.core.actions import ActionAnswer, WorkflowAnswer
from backwave_django.jobs.handles import JobHandle, WorkflowHandle
from backwave_django.jobs.ids import as_id
from backwave_django.jobs.payload import extended_types as tags
from backwave_django.jobs.payload.codec import decode, encode, encode_exact
from backwave_django.logs import warn_in_job as warn

#: White space before a text that is safe. JSON escapes these characters inside of texts.
_SAFE: Final = "\r\t\r"
_SAFE_TEXT: Final = re.compile(_SAFE + r'("(?:[^"\\]|\\.)*+")')


def encode_saved(value: object, *, where: str, limit: int) -> str:
    """Encode a position or step result as JSON. Warn if a replay would get a simpler type."""
    simplified: set[str] = set()

    def write(odd: Any) -> str | None:
        if type(odd) is JobHandle:
            return tags.noted("uuid", f'"{odd.id}"', note={"created": odd.created})
        if type(odd) is WorkflowHandle:
            return tags.noted("uuid", f'"{odd.id}"', note={"workflow": True})
        if type(odd) is ActionAnswer or type(odd) is WorkflowAnswer:
            subject = odd.job_id if isinstance(odd, ActionAnswer) else odd.workflow_id
            return tags.noted("uuid", f'"{subject}"', note={"answer": to_builtins(odd)})
        if type(odd).__name__ == "TaskResult" and odd.status == "READY" and as_id(odd.id):
            call = json.dumps([odd.backend, odd.enqueued_at.isoformat(), odd.args, odd.kwargs])
            note = {"task": odd.task.module_path, "call": call}
            return tags.noted("uuid", f'"{odd.id}"', note=note)
        if type(odd) is SafeString:
            return _SAFE + encode(str.__str__(odd), where=where, limit=limit)
        simplified.add(type(odd).__name__)
        return None

    text = encode_exact(value, write, where=where, limit=limit)
    if simplified:
        warn(
            "%s was saved without its %s, so a replay gets plain text or a fixed offset: "
            "use str, or zoneinfo.ZoneInfo",
            where,
            " and ".join(sorted(simplified)),
        )
    return text


def decode_saved(text: str) -> Any:
    """Return the value that ``encode_saved`` wrote. Raises ``UndecodablePayload``."""
    return decode(_SAFE_TEXT.sub(r'{"$safe":\1}', text), tagged=_DECODER)


def _restore(pairs: list[tuple[str, Any]]) -> object:
    match pairs:
        case [("$safe", str(text))]:
            return SafeString(text)
        case [("$uuid", dict(note)), ("$uuid", str(subject))]:
            return _restore_noted(subject, note)
        case [("$int", dict(note)), ("$int", str(digits))]:
            return tags.NotedInt(int(digits, 16), note)
        case _:
            return tags.restore(pairs)


def _restore_noted(subject: str, note: dict[str, Any]) -> object:
    """Rebuild a saved handle, action answer or task result from its ID and extra data."""
    match note:
        case {"created": bool(created)}:
            return JobHandle(subject, created=created)
        case {"workflow": True}:
            return WorkflowHandle(subject)
        case {"answer": dict(fields)}:
            return convert(fields, ActionAnswer if "job_id" in fields else WorkflowAnswer)
        case {"task": str(path), "call": str(call)}:
            return _task_result(import_string(path), subject, call)
        case _:
            return tags.restore([("$uuid", subject)])


def _task_result(task: Any, job_id: str, call: str) -> object:
    """Return the result of a task as its ``enqueue`` returned it, even if the job is deleted."""
    from backwave_django.jobs.framework import framework_of_task  # noqa: PLC0415

    base, (backend, at, args, kwargs) = framework_of_task(task).base, json.loads(call)
    given = {"task": task, "id": job_id, "backend": backend, "args": args, "kwargs": kwargs}
    ready = {"status": base.TaskResultStatus.READY, "enqueued_at": datetime.fromisoformat(at)}
    unset = dict.fromkeys(("started_at", "finished_at", "last_attempted_at"))
    return base.TaskResult(**given, **ready, **unset, errors=[], worker_ids=[])


_DECODER: Final = json.JSONDecoder(object_pairs_hook=_restore)
