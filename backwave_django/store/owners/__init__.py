"""The visits of pumps to closed owners, whose rules are in ``core.lifecycle.owners``.

``visits`` takes the next step for an owner, which ``stopping`` or ``erasing`` carries out. A step
locks the owner's row first, so it cannot overlap with a reopening or with another pump's step.
"""
