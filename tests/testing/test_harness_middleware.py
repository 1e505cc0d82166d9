"""A harness runs jobs through the project's middleware."""

import backwave_django as backwave
from backwave_django.testing import Harness


@backwave.job("harness_middleware.answers")
def answers() -> int:
    return 21


def doubling(handler):
    return lambda ctx: 2 * handler(ctx)


def test_middleware_of_the_project_applies(db, settings):
    settings.BACKWAVE = {"MIDDLEWARE": [f"{__name__}.doubling"]}
    with Harness():
        assert answers.enqueue().wait(0).output == 42
