"""The codec of saved positions and step results. A later attempt must get the same values back.

Beyond the payload codec, it keeps text from ``mark_safe``, and what Backwave's own calls return:
handles, action results, and the result of a task's ``enqueue``. Other readers, such as the admin,
get an ID and plain text.

Such an object is stored as its ID, under the codec's ``$uuid`` tag. The key comes twice, first with
a *note* that has the other data: ``{"$uuid": {"created": true}, "$uuid": "..."}``. An ordinary JSON
parser keeps only the last of two equal keys, and so sees just the ID.
"""

import json
import re
from collections.abc import Callable
from datetime import datetime
from typing import Any, Final

from django.utils.module_loading import import_string
from django.utils.safestring import SafeString
from msgspec import convert, to_builtins

from backwave_django.core.actions import ActionAnswer, WorkflowAnswer
from backwave_django.core.errors import UnserializableValue
from backwave_django.core.lifecycle.job import OBJECT_TAG
from backwave_django.jobs.handles import JobHandle, WorkflowHandle
from backwave_django.jobs.ids import parse_id_or_none
from backwave_django.jobs.payload import extended_types as tags
from backwave_django.jobs.payload.codec import decode, encode, encode_with_fallback
from backwave_django.jobs.payload.values import restore_objects
from backwave_django.logs import warn_in_job as warn
lazy from backwave_django.jobs.framework import framework_of_task
lazy from backwave_django.jobs.payload.typed.dump import dump

#: This white space stands before each string from ``mark_safe``. Other JSON readers ignore it, and
#: it cannot occur inside a string, where JSON escapes these characters.
_SAFE_STRING_MARKER: Final = "\r\t\r"
#: The marker, followed by one JSON string.
_MARKED_SAFE_STRING: Final = re.compile(_SAFE_STRING_MARKER + r'("(?>(?:[^"\\]++|\\.)*)")')


def encode_checkpoint_value(
    value: object, *, wire_name: str | None = None, where: str, limit: int
) -> str:
    """Encode a position or a step result as JSON.

    This warns if a replay would get back a simpler type.
    """
    try:
        return _encode_with_special_values(value, where=where, limit=limit)
    except UnserializableValue:
        pass  # It may be a typed value, whose errors should not be chained to this one.
    dumped = dump(value, wire_name=wire_name, where=where, limit=limit, keeps_choices=True)
    return _encode_with_special_values(dumped, where=where, limit=limit)


def _encode_with_special_values(value: object, *, where: str, limit: int) -> str:
    simplified_types: set[str] = set()

    def write_special_value(special_value: Any) -> str | None:
        """Return the JSON of a handle, an answer, a task's result or a safe string, or ``None``.

        The codec calls this for each type that it does not know. After ``None``, it either stores
        a simpler type, such as ``str`` for a subclass of that, or raises.
        """
        if type(special_value) is JobHandle:
            return tags.wrap_in_tag_with_metadata(
                "uuid", f'"{special_value.id}"', note={"created": special_value.created}
            )
        if type(special_value) is WorkflowHandle:
            return tags.wrap_in_tag_with_metadata(
                "uuid", f'"{special_value.id}"', note={"workflow": True}
            )
        if type(special_value) is ActionAnswer or type(special_value) is WorkflowAnswer:
            if isinstance(special_value, ActionAnswer):
                subject_id = special_value.job_id
            else:
                subject_id = special_value.workflow_id
            return tags.wrap_in_tag_with_metadata(
                "uuid", f'"{subject_id}"', note={"answer": to_builtins(special_value)}
            )
        # The class may be Django's or the backport's. Only a ``READY`` result can be rebuilt.
        if (
            type(special_value).__name__ == "TaskResult"
            and special_value.status == "READY"
            and parse_id_or_none(special_value.id)
        ):
            call = json.dumps(
                [
                    special_value.backend,
                    special_value.enqueued_at.isoformat(),
                    special_value.args,
                    special_value.kwargs,
                ]
            )
            note = {"task": special_value.task.module_path, "call": call}
            return tags.wrap_in_tag_with_metadata("uuid", f'"{special_value.id}"', note=note)
        if type(special_value) is SafeString:
            return _SAFE_STRING_MARKER + encode(
                str.__str__(special_value), where=where, limit=limit
            )
        simplified_types.add(type(special_value).__name__)
        return None

    text = encode_with_fallback(value, write_special_value, where=where, limit=limit)
    if simplified_types:
        warn(
            "%s was saved without its %s, so a replay gets a plain string or a fixed offset: use "
            "str, or zoneinfo.ZoneInfo",
            where,
            " and ".join(sorted(simplified_types)),
        )
    return text


def decode_checkpoint_value(
    text: str,
    *,
    wire_name: str | None = None,
    where: str = "value",
    upcast: Callable[[Any], Any] | None = None,
) -> Any:
    """Return the value that ``encode_checkpoint_value`` wrote. Raises ``UndecodablePayload``."""
    value = decode(_MARKED_SAFE_STRING.sub(r'{"$safe":\1}', text), tagged_decoder=_DECODER)
    if OBJECT_TAG in text:
        return restore_objects(value, wire_name=wire_name, where=where, upcast=upcast)
    return value if upcast is None else upcast(value)


def _restore_saved_object(pairs: list[tuple[str, Any]]) -> object:
    match pairs:
        case [("$safe", str(text))]:
            return SafeString(text)
        # A tag that comes twice has its extra data first, and then its value.
        case [("$uuid", dict(note)), ("$uuid", str(subject_id))]:
            return _restore_from_id_and_metadata(subject_id, note)
        # Durable loops attach a note to an integer in the same way, such as to a digest.
        case [("$int", dict(note)), ("$int", str(digits))]:
            return tags.IntWithMetadata(int(digits, 16), note)
        case _:
            return tags.decode_keeping_objects(pairs)


def _restore_from_id_and_metadata(subject_id: str, note: dict[str, Any]) -> object:
    """Rebuild a saved handle, action answer or task result from its ID and extra data."""
    match note:
        case {"created": bool(created)}:
            return JobHandle(subject_id, created=created)
        case {"workflow": True}:
            return WorkflowHandle(subject_id)
        case {"answer": dict(fields)}:
            return convert(fields, ActionAnswer if "job_id" in fields else WorkflowAnswer)
        case {"task": str(path), "call": str(call)}:
            return _rebuild_task_result(import_string(path), subject_id, call)
        case _:
            return tags.decode_tagged_object([("$uuid", subject_id)])


def _rebuild_task_result(task: Any, job_id: str, call: str) -> object:
    """Rebuild a task's result as its ``enqueue`` returned it.

    This works even if the job has been deleted.
    """
    base = framework_of_task(task).base
    (backend, enqueued_at, args, kwargs) = json.loads(call)
    call_fields = {"task": task, "id": job_id, "backend": backend, "args": args, "kwargs": kwargs}
    status_fields = {
        "status": base.TaskResultStatus.READY,
        "enqueued_at": datetime.fromisoformat(enqueued_at),
    }
    unset_times = dict.fromkeys(("started_at", "finished_at", "last_attempted_at"))
    return base.TaskResult(**call_fields, **status_fields, **unset_times, errors=[], worker_ids=[])


_DECODER: Final = json.JSONDecoder(object_pairs_hook=_restore_saved_object)
