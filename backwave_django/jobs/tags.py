"""Tags: names with small values on a job, by which people can filter jobs.

This module validates and encodes them. It also names the tags, all starting with ``backwave.``, in
which Backwave keeps data of its own, such as the values that the ``CARRY`` setting passes from an
enqueue to its job.
"""

import json
import math
from collections.abc import Callable, Mapping, Sequence
from contextvars import ContextVar
from functools import partial
from typing import Final

from django.db.models import Choices

from backwave_django.core.bounds import MAX_TAGS_BYTES
from backwave_django.core.errors import InvalidOption, PayloadTooLarge
from backwave_django.core.lifecycle.job import EnqueueResult, NewJob
from backwave_django.core.strings import dict_or_empty
from backwave_django.jobs.payload.codec import encode

type TagValue = str | int | float | bool
type TagsFunction = Callable[..., Mapping[str, TagValue] | None]
type InsertJobs = Callable[[Sequence[NewJob]], tuple[EnqueueResult, ...]]

NO_TAGS: Final = "{}"
#: The beginning of the tags that hold the values of ``BACKWAVE["CARRY"]``.
CARRY_TAG_PREFIX: Final = "backwave.carry."
#: The tag on an observer's job, which holds the ID of the observed job. It also shows a process
#: that does not know the observer that this job's own end must not be observed.
OBSERVED_JOB_TAG: Final = "backwave.observes"
#: The tag on a rerun, which holds the ID of the job that it repeats.
RERUN_OF_TAG: Final = "backwave.rerun_of"
#: The tag that says why Backwave has cancelled a job: ``OUTSIDE_WINDOW``, or a ``CancelReason``.
CANCEL_REASON_TAG: Final = "backwave.cancelled"
#: The window of ``ctx.only_during`` opens only after the job's deadline.
OUTSIDE_WINDOW: Final = "window"
#: The tag on the job of a row, which names the schedule with ``each`` that has enqueued it.
ROW_SCHEDULE_TAG: Final = "backwave.schedule"
#: The tag on the job of a row, which holds its ``RowRun``.
ROW_RUN_TAG: Final = "backwave.row_run"
#: The tag on the job of a row that has something to finish, so that its row is no longer checked.
BEGUN_TAG: Final = "backwave.begun"
#: The tag on a correction, which holds the ID of the failed job that it replaces.
CORRECTION_OF_TAG: Final = "backwave.correction_of"
#: The tag on a delayed step of a workflow, which holds its delay in seconds for a restart.
STEP_DELAY_TAG: Final = "backwave.delay"
#: The tag that names the observers that led to a job; see ``observer_chains``.
CAUSING_OBSERVERS_TAG: Final = "backwave.observers"
#: The common prefix of ``OBSERVED_JOB_TAG`` and ``CAUSING_OBSERVERS_TAG``.
OBSERVER_TAG_PREFIX: Final = "backwave.observe"
#: The value of ``CAUSING_OBSERVERS_TAG`` for the jobs that are enqueued now.
causing_observers: Final = ContextVar("backwave_causes", default="")


class _ContextPropagationHooks:
    """The functions that read the ``CARRY`` values and the current tenant.

    ``wiring`` sets them when Django starts. Each is ``None`` unless its feature is in use.
    """

    # Returns the current ``CARRY`` values as tags.
    read: Callable[[], dict[str, TagValue]] | None = None
    read_tenant: Callable[[], str | None] | None = None
    # Takes an insert function and jobs, and inserts them unless another tenant holds a unique key.
    guard: Callable[[InsertJobs, Sequence[NewJob]], tuple[EnqueueResult, ...]] | None = None

    def with_tenant_key_check(self, insert: InsertJobs) -> InsertJobs:
        """Wrap ``insert`` with the check for unique keys across tenants.

        The wrapper rejects a unique key that another tenant's job holds.
        """
        return insert if self.guard is None else partial(self.guard, insert)

    def tenant(self) -> str | None:
        """Return the current tenant's schema.

        Returns ``None`` in the public schema, and without tenants.
        """
        return None if self.read_tenant is None else self.read_tenant()


carry_hooks: Final = _ContextPropagationHooks()


def get_causing_observer_names(wire_name: str, tags: str) -> str:
    """Return the ``CAUSING_OBSERVERS_TAG`` that a running job passes on to the jobs it enqueues.

    It names the observers that enqueued the running job, directly or indirectly, and that job's own
    type if it is an observer.
    """
    stored = dict_or_empty(json.loads(tags))
    words = str(stored.get(CAUSING_OBSERVERS_TAG, "")).split()
    # A word such as ``next_task/3/research`` counts an observer's failed jobs in a row. The count
    # is dropped once a job of the type that failed last, here ``research``, enqueues a job itself.
    words = [word for word in words if not word.endswith(f"/{wire_name}")]
    if OBSERVED_JOB_TAG in stored:
        words.append(wire_name)
    return " ".join(dict.fromkeys(words))


def validate_tags(tags: object) -> dict[str, TagValue]:
    """Return a copy of ``tags`` as a dict. Raises ``InvalidOption`` for invalid tags."""
    if not isinstance(tags, Mapping):
        raise InvalidOption(
            "tags", tags, 'must be a dict of names and values, such as {"tenant": "acme"}'
        )
    plain_tags = {
        name: value.value if isinstance(value, Choices) else value for name, value in tags.items()
    }
    for name, value in plain_tags.items():
        if type(name) is not str or not name:
            raise InvalidOption("tags", name, "the name of a tag must be a non-empty str")
        if name.startswith(CARRY_TAG_PREFIX):
            raise InvalidOption("tags", name, 'is set by BACKWAVE["CARRY"]: use another name')
        if type(value) not in (str, int, float, bool):
            raise InvalidOption(f"tags[{name!r}]", value, "must be a str, a number, True or False")
        if type(value) is float and not math.isfinite(value):
            raise InvalidOption(f"tags[{name!r}]", value, "must be a finite number")
    return plain_tags


def encode_tags(tags: Mapping[str, TagValue]) -> str:
    """Return checked tags as JSON text.

    Raises ``UnserializableValue`` for text that no database stores, ``PayloadTooLarge`` for
    tags over ``MAX_TAGS_BYTES`` together.
    """
    min_size = sum(
        len(name_or_value)
        for pair in tags.items()
        for name_or_value in pair
        if isinstance(name_or_value, str)
    )
    if min_size > MAX_TAGS_BYTES:
        raise PayloadTooLarge("tags", min_size, MAX_TAGS_BYTES)
    # The codec is called only to refuse text that a database cannot store.
    encode(dict(tags), where="tags")
    text = json.dumps(tags, ensure_ascii=False, separators=(",", ":"))
    size = len(text.encode())
    if size > MAX_TAGS_BYTES:
        raise PayloadTooLarge("tags", size, MAX_TAGS_BYTES)
    return text
