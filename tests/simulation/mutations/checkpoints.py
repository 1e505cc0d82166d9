"""Deliberate bugs in checkpoints and remembered calls."""

from tests.simulation.mutations.driver import Mutation

CHECKPOINTS = (
    Mutation(
        "rows are committed although their position was not saved",
        "jobs.runtime.checkpoints:AttemptCheckpoints.save",
        "if not self.try_save(checkpoint, differs=differs):",
        "if self.try_save(checkpoint, differs=differs) is None:",
    ),
    Mutation(
        "a position that was written since is written again",
        "memory_store.checkpoints:save_checkpoint",
        "known.checkpoint.saves != checkpoint.saves",
        "False",
    ),
    Mutation(
        "a stored answer is not looked for",
        "jobs.runtime.remembered_calls:RememberedCalls.begin",
        "checkpoints.take(name)",
        "None",
    ),
    Mutation(
        "the position of an earlier attempt is not looked for",
        "jobs.runtime.checkpoints:AttemptCheckpoints._get_saved_position",
        "saved = self.take(name)",
        "saved = None",
    ),
)
