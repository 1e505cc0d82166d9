"""A task that replaces itself with a group has that group's results, in the members' order."""

from datetime import timedelta

import pytest
from celery import VERSION, chain, chord, group

from backwave_django.testing import Harness

REPLACEMENTS = {
    "group": lambda members, _echo: members,
    "chord": lambda members, echo: chord(members, echo.s()),
    "chord with a chain": lambda members, echo: chord(members, echo.s() | echo.s()),
    "chain": lambda members, echo: chain(members, echo.s(), echo.s()),
}
#: Each has the call, and its result if the replacement's is ``[1, 2, 3]``.
PLACES = {
    "alone": (lambda task, _echo: task, [1, 2, 3]),
    "in a chain": (lambda task, echo: task | echo.s(), [1, 2, 3]),
    "in a chord": (
        lambda task, echo: chord([echo.si(0), task, echo.si(4)], echo.s()),
        [0, [1, 2, 3], 4],
    ),
}


@pytest.mark.django_db
@pytest.mark.parametrize("place", PLACES)
@pytest.mark.parametrize("replacement", REPLACEMENTS)
def test_results_keep_their_order_if_the_first_member_ends_last(make_app, replacement, place):
    if VERSION >= (5, 6) and place == "in a chord" and "chain" in replacement:
        pytest.skip("from 5.6 on, Celery does not finish such a chord, even on Redis")
    app = make_app()

    @app.task(name="forge.echo", shared=False, lazy=False)
    def echo(value):
        return value

    @app.task(name="forge.fan_out", bind=True, shared=False, lazy=False)
    def fan_out(self):
        members = group([echo.si(number).set(countdown=60 / number) for number in (1, 2, 3)])
        return self.replace(REPLACEMENTS[replacement](members, echo))

    build_call, expected = PLACES[place]
    with Harness() as harness:
        result = build_call(fan_out.si(), echo).delay()
        harness.run_until_idle()
        for _ in range(7):
            harness.advance(timedelta(seconds=10))
            harness.run_until_idle()
        assert result.get(timeout=1) == expected
