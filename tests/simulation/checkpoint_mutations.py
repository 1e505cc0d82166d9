"""Bugs made on purpose in what jobs save to continue later."""

from tests.simulation.mutations import Mutation

CHECKPOINTS = (
    Mutation(
        "rows are committed although their position was not saved",
        "jobs.runtime.checkpoints:Checkpoints._save",
        "if not self._store.save(written, setbacks=count.correction(self._count)):",
        "if self._store.save(written, setbacks=count.correction(self._count)) is None:",
    ),
    Mutation(
        "a position that was written since is written again",
        "memory.checkpoints:save_checkpoint",
        "known.checkpoint.saves != checkpoint.saves",
        "False",
    ),
    Mutation(
        "a stored answer is not looked for",
        "jobs.runtime.checkpoints:Checkpoints.known_answer",
        "saved = self._store.load(name)",
        "saved = None",
    ),
    Mutation(
        "the position of an earlier attempt is not looked for",
        "jobs.runtime.checkpoints:Checkpoints._position",
        "saved = self._store.load(name)",
        "saved = None",
    ),
)
