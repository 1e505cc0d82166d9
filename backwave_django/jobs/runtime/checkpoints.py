"""Saves and loads a job's position and the results of remembered calls."""

from __future__ import annotations

from contextlib import contextmanager
from typing import TYPE_CHECKING, Any, Final, Protocol, TypeVar

from django.db import transaction

from backwave_django.conf import get_config
from backwave_django.core.bounds import (
    MAX_ANSWER_NAME_CHARS,
    MAX_OUTPUT_BYTES,
    MAX_POSITION_BYTES,
)
from backwave_django.core.errors import (
    InvalidOption,
    PayloadTooLarge,
    UnserializableValue,
    UsageError,
)
from backwave_django.core.jobs.checkpoints import POSITION, Checkpoint, SetbackCount, Setbacks
from backwave_django.core.signals import Cancelled, GiveUp, Released, SavedByNewerVersion
from backwave_django.jobs.payload.codec import decode, encode
from backwave_django.jobs.validators import check_key

if TYPE_CHECKING:
    from collections.abc import Callable, Iterator
    from contextlib import AbstractContextManager

    from backwave_django.jobs.runtime.cancellation import Signals

T = TypeVar("T")

#: The key under which ``chunks`` saves a digest of its source. Job functions never see it.
DIGEST: Final = "chunks_digest"


class CheckpointStore(Protocol):
    """Stores the saved values of one job."""

    def transaction(self) -> AbstractContextManager[None]:
        """Open a transaction on the jobs' database. Raises ``InsideTransaction`` if nested."""
        ...

    def load(self, name: str) -> Checkpoint | None:
        """Return a saved value, or ``None``."""
        ...

    def save(self, checkpoint: Checkpoint, *, setbacks: Setbacks | None) -> bool:
        """Save a value in the open transaction; false if that must not be committed."""
        ...


class NoCheckpointStore:
    """The checkpoint store of a job function that is called directly. It keeps nothing."""

    def transaction(self) -> AbstractContextManager[None]:
        """Open a transaction, or a savepoint in the caller's."""
        return transaction.atomic(using=get_config().database)

    def load(self, name: str) -> Checkpoint | None:  # noqa: ARG002 - as on every store
        """Return nothing: each call begins at the beginning."""
        return None

    def save(self, checkpoint: Checkpoint, *, setbacks: Setbacks | None) -> bool:  # noqa: ARG002 - as above
        """Return true, so that the block's writes are committed."""
        return True


class Checkpoints:
    """The checkpoints of one attempt, including those of earlier ones. Created at first use.

    ``upcast`` brings a position forward from an older ``version`` of the job type.
    """

    def __init__(
        self,
        store: CheckpointStore,
        signals: Signals,
        *,
        setbacks: Setbacks | None = None,
        version: int = 1,
        upcast: Callable[[Any, int], Any] = lambda position, _version: position,
    ) -> None:
        self.store: Final = store
        self._signals = signals
        self._count = SetbackCount(setbacks or Setbacks())
        self._version = version
        self._upcast = upcast
        self._names: set[str] = set()
        self._began_with: dict[str, str] = {}
        self._positions: dict[str, Checkpoint] = {}
        self._unused = False

    def position(self, name: str = POSITION) -> Any:
        """Return the saved position, or ``None`` for the beginning."""
        return self.position_and_digest(name)[0]

    def position_and_digest(self, name: str) -> tuple[Any, int | None]:
        """Return the saved position, and its digest if this version of the job type saved one."""
        saved = self._position(name)
        if not saved.saves:
            return None, None
        position = decode(saved.value)
        digest = position.pop(DIGEST, None) if isinstance(position, dict) else None
        if saved.version < self._version:
            return self._upcast(position, saved.version), None
        return position, digest

    def checkpoint(
        self, position: object, given: T, *, name: str = POSITION
    ) -> AbstractContextManager[T]:
        """Return the block that saves ``position`` with its writes, and gives ``given``."""
        self.check_used()
        if position is None:
            hint = 'must not be None, which means the beginning: save a value such as "end"'
            raise InvalidOption("position", position, hint)
        text = encode(position, where="position", limit=MAX_POSITION_BYTES)
        block = self._block(name, text, given)
        self._unused = True
        return block

    def check_used(self) -> None:
        """Raise ``UsageError`` if the last checkpoint was never entered."""
        if self._unused:
            raise UsageError(
                "the previous checkpoint saved nothing: use `with ctx.checkpoint(position):`, "
                "or `with chunk as rows:` for a chunk"
            )

    @contextmanager
    def _block(self, name: str, text: str, given: T) -> Iterator[T]:
        self._unused = False
        before = self._position(name)
        with self.store.transaction():
            yield given
            differs = text != self._began_with.get(name)
            count = self._save(before._replace(value=text), differs=differs)
        # Update these only after the commit. If the commit gets no response, the attempt saves
        # nothing more, because the database's state is unknown.
        self._count = count
        self._positions[name] = Checkpoint(name, text, self._version, before.saves + 1)
        self.end_if_asked()

    def known_answer(self, name: str) -> Checkpoint | None:
        """Return the stored result of a call. If there is none, honour a stop request first."""
        saved = self.begin_step(check_key("name", name, cap=MAX_ANSWER_NAME_CHARS), key=name)
        if saved is None:
            self.end_if_asked()
        return saved

    def begin_step(self, name: str, *, key: str) -> Checkpoint | None:
        """Use ``name`` for a call or a wait, and return the value that is saved under ``key``."""
        if name in self._names:
            hint = "was used before in this attempt; give each call a name of its own"
            raise InvalidOption("name", name, hint)
        # In a transaction of its own: inside another one, a rollback would lose the answer.
        with self.store.transaction():
            saved = self.store.load(key)
        self._names.add(name)
        if saved is not None:
            check_version(saved.version, known=self._version)
        return saved

    @contextmanager
    def calling(self, name: str) -> Iterator[None]:
        """Free ``name`` if the call raises, so that the job function can make it again."""
        try:
            yield
        except BaseException:
            self._names.discard(name)
            raise

    def keep_answer(self, name: str, answer: object) -> None:
        """Store the answer of a call, so that no later attempt makes the call."""
        try:
            text = encode(answer, where=f"answer of {name!r}", limit=MAX_OUTPUT_BYTES)
        except (PayloadTooLarge, UnserializableValue) as error:
            # Each further attempt would pay for the call again, and end here too.
            raise GiveUp(f"the call was made, but its answer cannot be stored: {error}") from error
        with self.saving():
            self.save(Checkpoint(name, text), differs=True)

    @contextmanager
    def saving(self) -> Iterator[None]:
        """Open the transaction for one or more calls of ``save``."""
        count = self._count
        try:
            with self.store.transaction():
                yield
        except BaseException:
            self._count = count
            raise

    def save(self, checkpoint: Checkpoint, *, differs: bool) -> None:
        """Save a value inside ``saving``. ``differs`` means that the job has made progress."""
        self._count = self._save(checkpoint, differs=differs)

    def end_if_asked(self) -> None:
        """End the attempt if it has to stop, or if the pump shuts down."""
        self.end_if_cancelled()
        if self._signals.stopping:
            raise Released("the pump is shutting down")

    def end_if_cancelled(self) -> None:
        """End the attempt if it has to stop."""
        reason = self._signals.cancel_reason
        if reason is not None:
            raise Cancelled(f"stop requested: {reason}")

    def _save(self, checkpoint: Checkpoint, *, differs: bool) -> SetbackCount:
        count = self._count.after(checkpoint.name, differs=differs)
        written = checkpoint._replace(version=self._version)
        if not self.store.save(written, setbacks=count.correction(self._count)):
            raise Released("nothing was saved: the lease is lost, or an earlier commit is unclear")
        return count

    def _position(self, name: str) -> Checkpoint:
        """Return the saved position, as it is known here; with no ``saves`` if there is none."""
        if name not in self._positions:
            saved = self.store.load(name)
            if saved is not None:
                check_version(saved.version, known=self._version)
                self._began_with[name] = saved.value
            self._positions[name] = saved or Checkpoint(name, "null")
        return self._positions[name]


def check_version(saved: int, *, known: int) -> None:
    """Raise ``SavedByNewerVersion`` for a value that this code may not understand."""
    if saved > known:
        raise SavedByNewerVersion(
            f"version {saved} of the job type saved the value, this process knows version {known}"
        )
