"""Stores a Celery message as a job's payload, and builds the keys of markers about tasks.

Arguments in JSON are stored as those of any job, so that operators can read them. Any other body is
stored as it came. Only ``Message.to_celery_request`` decodes it, under the app's
``accept_content``.

The body of a message is ``(args, kwargs, embed)``, where ``embed`` has the tasks that follow, such
as a chain. The *envelope* is all of the message but its body.

The headers ``argsrepr`` and ``kwargsrepr`` have the text that Celery logs for the arguments. A
caller sets custom ones to hide the arguments, so the payload then shows masks in their place.
"""

import json
import re
import socket
from collections.abc import Iterable, Sequence
from datetime import datetime
from typing import Any, Final

import kombu
from celery.utils.imports import symbol_by_name
from celery.utils.saferepr import saferepr
from celery.utils.time import maybe_make_aware
from kombu.serialization import prepare_accept_content
from kombu.utils import json as kombu_json
from msgspec import Struct
from msgspec.structs import replace

from backwave_django.core.bounds import MAX_WIRE_NAME_CHARS
from backwave_django.core.celery_names import escape_task_name
from backwave_django.core.errors import UndecodablePayload, UnserializableValue
from backwave_django.core.strings import shorten_with_hash
from backwave_django.jobs.payload.codec import (
    CELERY_MESSAGE_KEY,
    decode,
    decode_call_as_passed,
    encode_call,
)
from backwave_django.jobs.payload.extended_types import Secret

HOSTNAME: Final = f"celery@{socket.gethostname()}"
#: The marker that some task ID has been revoked lately.
ANY_REVOCATION_KEY: Final = "revocations"
_LITERAL_PATTERN: Final = re.compile(r"""(['"])(?P<string>.*?)\1|\b(?P<integer>\d{1,20})\b""")


class _DefaultArgsRepr(str):
    """A ``str`` subclass that marks Celery's default ``argsrepr``, as opposed to a custom one."""

    __slots__ = ()


class _CustomArgsRepr(str):
    """A ``str`` subclass that marks a custom ``argsrepr``, which is meant to hide the arguments."""


def default_args_repr(*args: Any, **kwargs: Any) -> str:
    """Return Celery's ``saferepr``, marked as the default representation.

    The ``str`` subclass distinguishes it from a custom ``argsrepr``.
    """
    return _DefaultArgsRepr(saferepr(*args, **kwargs))


def task_wire_name(task_name: str) -> str:
    """Return the job name of a task, with any invalid characters escaped."""
    return shorten_with_hash(escape_task_name(task_name), maximum=MAX_WIRE_NAME_CHARS)


def revocation_key(task_id: object, *, is_past: bool = False) -> str:
    """Return the key that marks a task ID as revoked, or with ``is_past`` as revoked earlier.

    A key with ``is_past`` stops no task. It only causes a warning if the ID is used again.
    """
    return shorten_with_hash(f"was-revoked:{task_id}" if is_past else f"revoked:{task_id}")


def termination_signal_key(job_id: object) -> str:
    """Return the key under which ``revoke(terminate=True)`` stores the signal for this job."""
    return f"signal:{job_id}"


def stamp_revocation_keys(stamps: dict[str, Any]) -> list[str]:
    """Return a key for each Celery stamp, under which a revocation by that stamp is stored."""
    values_by_stamp = {
        key: value if isinstance(value, list | tuple) else [value] for key, value in stamps.items()
    }
    pairs = (
        [key, value]
        for key in values_by_stamp
        for value in values_by_stamp[key]
        if value is not None
    )
    return [shorten_with_hash(f"stamp:{kombu_json.dumps(pair, sort_keys=True)}") for pair in pairs]


class Message(Struct, frozen=True, kw_only=True):
    """One message of Celery's protocol 2. Without a ``content_type``, ``body`` is not encoded."""

    headers: dict[str, Any]
    properties: dict[str, Any] = {}
    delivery_info: dict[str, Any] = {}
    content_type: str | None = None
    content_encoding: str | None = None
    body: Any
    #: How many runs of the job had used no attempt, such as snoozes, when a retry stored this
    #: message. Only the runs beyond these and the retries make it count as ``redelivered``.
    unused_runs: int = 0

    def __repr__(self) -> str:
        return f"<message of {self.headers.get('task')}>"

    @property
    def hard_time_limit(self) -> float | None:
        """The ``time_limit`` that the message was sent with, in seconds."""
        seconds: float | None = (self.headers.get("timelimit") or [None])[0]
        return seconds

    def to_payload(self, names: Sequence[str]) -> str:
        """Return the payload of the job. ``names`` are the task's positional parameters.

        A JSON body becomes the job's arguments, and its ``embed`` is stored with the envelope. Any
        other body is stored whole with the envelope, and the job gets no arguments. If arguments
        are hidden, the job gets masks instead, and ``masks`` names the custom headers.
        """
        envelope = {name: getattr(self, name) for name in self.__struct_fields__ if name != "body"}
        if not self.unused_runs:
            del envelope["unused_runs"]
        parts = self._decode_json_body()
        hides_args = self._has_custom_repr("argsrepr")
        hides_kwargs = self._has_custom_repr("kwargsrepr")
        # Pages and reports mask any ``Secret``. This one is empty, because the body has the values.
        mask = Secret("")
        is_hidden = hides_args or hides_kwargs
        if is_hidden:
            envelope["masks"] = list(filter(self._has_custom_repr, ("argsrepr", "kwargsrepr")))
        if parts is not None:
            args, kwargs, embed = parts
            args = [mask] * len(args) if hides_args else args
            kwargs = dict.fromkeys(kwargs, mask) if hides_kwargs else kwargs
            named = dict(zip(names, args, strict=False))
            # Positional arguments are stored by name if each has a name that no keyword argument
            # uses.
            is_named = len(named) == len(args) and named.keys().isdisjoint(kwargs)
            call = ((), named | kwargs) if is_named else (args, kwargs)
            # Masked arguments cannot be turned back into the body, so it is stored as well.
            rest = {"body": self.body} if is_hidden else {"embed": json.dumps(embed)}
            text = kombu_json.dumps(envelope | rest)
            try:
                return encode_call(*call, positional=len(args), message=text)
            except UnserializableValue:  # JSON has more than every database can store, such as NUL
                pass
        text = kombu_json.dumps(envelope | {"body": self.body})
        return encode_call([mask] if is_hidden else (), {}, message=text)

    def _has_custom_repr(self, header: str) -> bool:
        """Return whether a header has a custom value, which is meant to hide arguments.

        ``header`` is ``argsrepr`` or ``kwargsrepr``.
        """
        return not isinstance(self.headers.get(header), _DefaultArgsRepr | None)

    def list_hidden_arguments(self, request: Any) -> list[object]:
        """Return the arguments in this message's ``request`` that a custom ``argsrepr`` hides."""
        hidden: list[object] = []
        if self._has_custom_repr("argsrepr"):
            hidden += _list_values_not_shown(request.args, text=str(self.headers["argsrepr"]))
        if self._has_custom_repr("kwargsrepr"):
            hidden += _list_values_not_shown(
                request.kwargs.values(), text=str(self.headers["kwargsrepr"])
            )
        return hidden

    def with_custom_reprs_from(self, earlier: dict[str, Any]) -> Message:
        """Return this message with the custom reprs that its ``earlier`` headers had.

        A task that sends itself again, as for a retry, thereby keeps its arguments hidden.
        """
        custom_reprs = {
            k: v
            for k, v in earlier.items()
            if isinstance(v, _CustomArgsRepr) and not self._has_custom_repr(k)
        }
        return replace(self, headers=self.headers | custom_reprs)

    def _decode_json_body(self) -> Any:
        """Return the body as ``(args, kwargs, embed)``.

        Returns ``None`` if the body would not survive a round trip through JSON.
        """
        if self.content_type != "application/json" or not isinstance(self.body, str):
            return None
        parts = json.loads(self.body)
        return parts if json.dumps(parts) == self.body else None

    @classmethod
    def from_payload(cls, payload: str) -> Message:
        """Return the message of a job. Raises ``UndecodablePayload``.

        A job that Celery did not publish has no headers. It may come from the admin, or from the
        Celery bridge of version 1.
        """
        args, kwargs = decode_call_as_passed(payload)
        stored: Any = decode(payload)
        if CELERY_MESSAGE_KEY not in stored:
            return cls(headers={}, body=(args, kwargs, {}))
        try:
            envelope = kombu_json.loads(stored[CELERY_MESSAGE_KEY])
            headers = envelope["headers"]
            masks = envelope.get("masks", ())
            for key in ("argsrepr", "kwargsrepr"):
                # JSON has dropped the marker class, which ``to_payload`` needs if the message is
                # stored again, as by a requeue.
                if headers.get(key) is not None:
                    marker_class = _CustomArgsRepr if key in masks else _DefaultArgsRepr
                    headers[key] = marker_class(headers[key])
            if "embed" in envelope:
                # Rebuild the JSON list ``[args, kwargs, embed]``. ``embed`` is already encoded.
                envelope["body"] = f"{json.dumps([args, kwargs])[:-1]}, {envelope.pop('embed')}]"
            envelope.setdefault("unused_runs", 0)
            return cls(**{name: envelope[name] for name in cls.__struct_fields__})
        except (ValueError, TypeError, KeyError, AttributeError) as error:
            raise UndecodablePayload(f"not a Celery message: {error!r}") from error

    def to_kombu_message(self, accept: Sequence[str] | None, **headers: object) -> Any:
        """Return the message as Kombu delivers it.

        Its ``payload`` decodes the body.
        """
        return kombu.Message(
            body=self.body,
            content_type=self.content_type,
            content_encoding=self.content_encoding,
            delivery_info=dict(self.delivery_info),
            properties=self.properties,
            headers=self.headers | headers,
            accept=prepare_accept_content(accept),
        )

    def to_celery_request(self, task: Any, job_id: object, **headers: object) -> Any:
        """Return Celery's ``Request`` for this message.

        Raises if its body cannot be decoded.
        """
        defaults = {"id": str(job_id), "task": task.name}
        message = self.to_kombu_message(
            task.app.conf.accept_content, **defaults | self.headers | headers
        )
        body = self.body if self.content_type is None else message.payload
        request_class = symbol_by_name(task.Request)
        request = request_class(
            message, app=task.app, task=task, hostname=HOSTNAME, body=body, decoded=True
        )
        embed = body[2] or {}
        request.request_dict.update(embed, is_eager=False)
        return request

    def get_datetime_header(self, header: str, app: Any) -> datetime | None:
        """Return the header ``eta`` or ``expires``.

        Like Celery's worker, this reads a naive time as UTC.
        """
        text = self.headers.get(header)
        if text is None:
            return None
        moment: datetime = maybe_make_aware(datetime.fromisoformat(text), app.timezone)
        return moment

    def revocation_keys_for_stamps(self) -> list[str]:
        """Return the keys under which a revocation by one of this message's stamps is stored."""
        return stamp_revocation_keys(self.headers.get("stamps") or {})


def _list_values_not_shown(values: Iterable[object], *, text: str) -> list[object]:
    """Return the ``values`` that a custom repr hides.

    If its ``text`` has a string or an integer as a whole literal, that value is no secret. Of the
    arguments ``(7, 'hunter2')``, the text ``(7, '***')`` hides only the second.
    """
    shown: set[object] = set()
    for match in _LITERAL_PATTERN.finditer(text):
        shown.add(match["string"] if match["integer"] is None else int(match["integer"]))
    return [value for value in values if not (isinstance(value, str | int) and value in shown)]
