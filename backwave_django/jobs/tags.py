"""Tags: names with small values on a job, by which people can filter jobs."""

import json
import math
from collections.abc import Callable, Mapping, Sequence
from contextvars import ContextVar
from functools import partial
from typing import Final, TypeAlias

from django.db.models import Choices

from backwave_django.core.bounds import MAX_TAGS_BYTES
from backwave_django.core.errors import InvalidOption, PayloadTooLarge
from backwave_django.core.lifecycle.job import Enqueued, NewJob
from backwave_django.core.texts import object_in
from backwave_django.jobs.payload.codec import encode

TagValue: TypeAlias = str | int | float | bool
Insert: TypeAlias = Callable[[Sequence[NewJob]], tuple[Enqueued, ...]]

NO_TAGS: Final = "{}"
#: The beginning of the tags that hold the values of ``BACKWAVE["CARRY"]``.
CARRIED: Final = "backwave.carry."
#: The tag on an observer's job, which holds the ID of the observed job. It also shows a process
#: that does not know the observer that this job's own end must not be observed.
OBSERVES: Final = "backwave.observes"
#: The tag that names the observers that led to a job, with blanks between them.
CAUSED_BY: Final = "backwave.observers"
#: The common prefix of ``OBSERVES`` and ``CAUSED_BY``.
OBSERVING: Final = "backwave.observe"
#: The value of ``CAUSED_BY`` for the jobs that are enqueued now.
causes: Final = ContextVar("backwave_causes", default="")


class _Carrier:
    """Holds the functions that read the values of ``CARRY`` and the tenant, if they are in use."""

    read: Callable[[], dict[str, TagValue]] | None = None
    read_tenant: Callable[[], str | None] | None = None
    guard: Callable[[Insert, Sequence[NewJob]], tuple[Enqueued, ...]] | None = None

    def guarded(self, insert: Insert) -> Insert:
        """Return ``insert``, wrapped to refuse a unique key that another tenant's job holds."""
        return insert if self.guard is None else partial(self.guard, insert)

    def tenant(self) -> str | None:
        """Return the current tenant's schema, or ``None`` if it is public or there is none."""
        return None if self.read_tenant is None else self.read_tenant()


carrier: Final = _Carrier()


def causes_in(wire_name: str, tags: str) -> str:
    """Return the observers that enqueued a job, even indirectly, and its own name if it is one."""
    stored = object_in(json.loads(tags))
    return f"{stored.get(CAUSED_BY, '')} {wire_name if OBSERVES in stored else ''}".strip()


def validate_tags(tags: object) -> dict[str, TagValue]:
    """Return a copy of ``tags`` as a dict. Raises ``InvalidOption`` for invalid tags."""
    if not isinstance(tags, Mapping):
        raise InvalidOption(
            "tags", tags, 'must be a dict of names and values, such as {"tenant": "acme"}'
        )
    plain = {
        name: value.value if isinstance(value, Choices) else value for name, value in tags.items()
    }
    for name, value in plain.items():
        if type(name) is not str or not name:
            raise InvalidOption("tags", name, "the name of a tag must be a non-empty str")
        if name.startswith(CARRIED):
            raise InvalidOption("tags", name, 'is set by BACKWAVE["CARRY"]: use another name')
        if type(value) not in (str, int, float, bool):
            raise InvalidOption(f"tags[{name!r}]", value, "must be a str, a number, True or False")
        if type(value) is float and not math.isfinite(value):
            raise InvalidOption(f"tags[{name!r}]", value, "must be a finite number")
    return plain


def encode_tags(tags: Mapping[str, TagValue]) -> str:
    """Return checked tags as JSON text.

    Raises ``UnserializableValue`` for text that no database stores, ``PayloadTooLarge`` for
    tags over ``MAX_TAGS_BYTES`` together.
    """
    minimum = sum(len(each) for pair in tags.items() for each in pair if isinstance(each, str))
    if minimum > MAX_TAGS_BYTES:
        raise PayloadTooLarge("tags", minimum, MAX_TAGS_BYTES)
    encode(dict(tags), where="tags")
    text = json.dumps(tags, ensure_ascii=False, separators=(",", ":"))
    size = len(text.encode())
    if size > MAX_TAGS_BYTES:
        raise PayloadTooLarge("tags", size, MAX_TAGS_BYTES)
    return text
