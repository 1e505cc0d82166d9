"""What a job with ``batch`` remembers of its items between attempts.

An item is named by its *index* in the job's list. It is *done* once the function has reported it
with ``ctx.done``, or has returned without failing it. It has *given up* if its error would have
dead-lettered a job. Such an item waits for a requeue, while its neighbours go on retrying.
"""

import json
from collections.abc import Iterator
from typing import Final, NamedTuple, Self
from uuid import UUID

import msgspec
from msgspec import Struct
from msgspec.structs import replace

#: Each of a thousand items may have an error of its own, and each claim reads the whole record.
_MAX_MESSAGE_CHARS: Final = 500


class FailedItems(Struct, frozen=True):
    """Some items of a job, and the error with which they have last failed."""

    indexes: tuple[int, ...]
    error_class: str
    message: str
    fingerprint: str
    has_given_up: bool


class ItemRecord(Struct, frozen=True):
    """The done and the failed items of one job, which its ``item_record`` column stores.

    ``digest`` stands for the decoded list, which has ``count`` items. The record says nothing about
    any other list, such as one that an upcast makes later.
    """

    digest: str
    count: int
    done: tuple[int, ...] = ()
    failed: tuple[FailedItems, ...] = ()

    def encode(self) -> str:
        """Return the stored form. It is ASCII, which every database can store."""
        failed = [replace(each, message=each.message[:_MAX_MESSAGE_CHARS]) for each in self.failed]
        record = msgspec.to_builtins(replace(self, failed=tuple(failed)))
        return json.dumps(record, separators=(",", ":"))

    @classmethod
    def decode(cls, text: str | None) -> Self | None:
        """Parse a stored record. Without a readable one, all of the job's items run."""
        if text is None:
            return None
        try:
            return msgspec.json.decode(text, type=cls)
        except msgspec.DecodeError:
            return None

    @property
    def given_up(self) -> tuple[FailedItems, ...]:
        """The failures whose items run again only after a requeue."""
        return tuple(each for each in self.failed if each.has_given_up)

    def iter_pending(self) -> Iterator[int]:
        """Yield the indexes of the items that are neither done nor have given up."""
        ended = {*self.done, *(index for each in self.given_up for index in each.indexes)}
        return (index for index in range(self.count) if index not in ended)

    def revived(self) -> Self:
        """Return the record after a requeue, which lets all failed items run again."""
        failed = tuple(replace(each, has_given_up=False) for each in self.failed)
        return replace(self, failed=failed)

    def without_messages(self) -> Self:
        """Return the record as it is stored if ``HISTORY`` keeps no error messages."""
        return replace(self, failed=tuple(replace(each, message="") for each in self.failed))


class LeasedRecord(NamedTuple):
    """The record of a job's items, as the attempt with this lease has it."""

    lease_id: UUID
    job_id: UUID
    record: ItemRecord
