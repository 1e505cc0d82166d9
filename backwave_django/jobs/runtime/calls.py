"""Only ``CallCancelled``, which cannot move, because checkpoints store its dotted path."""


class CallCancelled(Exception):
    """The saved result of a cancelled ``ctx.aremember`` call.

    Its argument is the number of seconds that had elapsed.
    """
