"""Making a durable function replay its steps."""

from tests.release.durable_functions.conftest import ctx


def failing_once(calls):
    def call(name):
        calls.append(name)
        if calls.count(name) == 1 and name.startswith("flaky"):
            raise ConnectionError(name)

    return lambda name: ctx().remember(name, call, name)
