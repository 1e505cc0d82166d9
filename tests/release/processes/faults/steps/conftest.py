import pytest


@pytest.fixture
def child_environ(child_environ):
    return {**child_environ, "FIELD_APPS": __package__}
