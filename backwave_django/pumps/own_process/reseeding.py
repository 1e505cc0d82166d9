"""Gives each fork its own random numbers.

A fork copies every generator that the project has created at import, so all forks would draw the
same numbers. Python reseeds only the global generator of ``random``.
"""

import gc
import random  # noqa: TID251 - This only seeds.
import sys
from collections.abc import Callable
from contextlib import suppress
from typing import Any


class RandomGenerators:
    """The generators of ``random`` and NumPy that exist now. Create this before the first fork."""

    def __init__(self) -> None:
        reseeders: dict[type, Callable[[Any], object]] = {random.Random: random.Random.seed}
        if numpy := sys.modules.get("numpy.random"):
            reseeders[numpy.BitGenerator] = _reseed_bit_generator
            reseeders[numpy.RandomState] = _reseed_random_state
            reseeders[numpy.SeedSequence] = _reseed_seed_sequence
        classes = tuple(reseeders)
        gc.unfreeze()  # The project may have frozen its objects, which hides them.
        # ``isinstance`` would evaluate lazy objects.
        generators = [each for each in gc.get_objects() if issubclass(type(each), classes)]
        self._found = [
            (reseed, generator)
            for generator in generators
            for cls, reseed in reseeders.items()
            if isinstance(generator, cls)
        ]

    def reseed(self) -> None:
        """Give each generator a new seed from the operating system."""
        for reseed, generator in self._found:
            with suppress(TypeError):  # A subclass may need arguments that we don't know.
                reseed(generator)


def _reseed_bit_generator(generator: Any) -> None:
    # Setting ``state`` would keep the seed from which ``spawn()`` derives further generators.
    type(generator).__init__(generator)


def _reseed_random_state(generator: Any) -> None:
    # This also drops the normal deviate that it has cached.
    generator.seed()


def _reseed_seed_sequence(sequence: Any) -> None:
    """Make a sequence spawn other children than it does in any other fork.

    As a seed, it still gives the same numbers, because jobs may rely on that in any process.
    """
    pool = sequence.pool.copy()
    spawn_key = (*sequence.spawn_key, random.SystemRandom().getrandbits(128))
    # ``spawn_key`` is read-only.
    type(sequence).__init__(sequence, sequence.entropy, spawn_key=spawn_key, pool_size=len(pool))
    sequence.pool[:] = pool
