"""Bugs made on purpose in what jobs save to continue later."""

from tests.simulation.mutations import Mutation

CHECKPOINTS = (
    Mutation(
        "rows are committed although their position was not saved",
        "jobs.runtime.checkpoints:Checkpoints._save",
        "if not self.store.save(written, setbacks=count.correction(self._count)):",
        "if self.store.save(written, setbacks=count.correction(self._count)) is None:",
    ),
    Mutation(
        "a position that was written since is written again",
        "memory.checkpoints:save_checkpoint",
        "known.checkpoint.saves != checkpoint.saves",
        "False",
    ),
    Mutation(
        "a stored answer is not looked for",
        "jobs.runtime.checkpoints:Checkpoints.begin_step",
        "saved = self.store.load(key)",
        "saved = None",
    ),
    Mutation(
        "the position of an earlier attempt is not looked for",
        "jobs.runtime.checkpoints:Checkpoints._position",
        "saved = self.store.load(name)",
        "saved = None",
    ),
)
