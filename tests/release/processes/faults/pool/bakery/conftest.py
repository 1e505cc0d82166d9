import pytest

from tests.release.processes.faults.pool.bakery import startup


@pytest.fixture
def child_environ(child_environ, tmp_path):
    apps = f"{child_environ['FIELD_APPS']},{__package__}"
    return {**child_environ, "FIELD_APPS": apps, "BAKERY_FOLDER": str(tmp_path)}


@pytest.fixture
def start_bakery(start_pool):
    """A function that starts a worker of the kind ``"thread"``, ``"fork"`` or ``"import"``."""

    def start(kind, *options, environ=None, **settings):
        model = {"BAKERY_MODEL_AT_IMPORT": "1"} if kind == "import" else {}
        return start_pool(
            *options,
            top={"SERVICES": f"{startup.__name__}.register_services"},
            environ=model | (environ or {}),
            **{"POOL_TYPE": "threads" if kind == "thread" else "processes", **settings},
        )

    return start
