import logging.config
from contextlib import contextmanager

import pytest

import backwave_django.mail.backend  # noqa: F401 - Imported in a project, its job type would be lost.
from backwave_django.jobs.declare.registry import registry
from backwave_django.jobs.observers import ObserverRegistry, observers
from backwave_django.jobs.schedules import schedules
from backwave_django.testing import Harness
from tests.release.docs.pages import Project
from tests.support.mistakes import no_likely_mistakes  # noqa: F401 - a fixture


@pytest.fixture
def project(monkeypatch, tmp_path_factory):
    """A project without job types, schedules or observers. What a test declares is forgotten."""
    registry.all()
    monkeypatch.setattr(registry, "_by_name", {})
    monkeypatch.setattr(registry, "limited", set())
    monkeypatch.setattr(schedules, "_declared", [])
    for name, value in vars(ObserverRegistry()).items():
        monkeypatch.setattr(observers, name, value)
    return Project(monkeypatch, tmp_path_factory.mktemp("examples"))


@pytest.fixture
def harness(db, project):
    with Harness() as harness:
        yield harness


@pytest.fixture
def configure_logging(monkeypatch):
    """Return a context manager that applies a ``LOGGING`` setting, and undoes it afterwards."""

    @contextmanager
    def configure(config):
        loggers = [logging.root, *map(logging.getLogger, ["backwave", *config.get("loggers", ())])]
        with monkeypatch.context() as patch:
            for logger in loggers:
                patch.setattr(logger, "handlers", [])
                patch.setattr(logger, "level", logger.level)
                patch.setattr(logger, "propagate", logger.propagate)
            # It would close the handlers of the test run.
            patch.setattr(logging.config, "_clearExistingHandlers", lambda: None)
            logging.config.dictConfig(config)
            yield
        logging.root.setLevel(logging.root.level)  # This clears the loggers' cached levels.

    return configure
