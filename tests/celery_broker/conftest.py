"""Fixtures that connect the sample project's Celery app to Backwave in the test process."""

import pytest
from celery import Celery, _state

from backwave_django.celery_broker import job_type, source
from backwave_django.jobs.declare.registry import registry
from backwave_django.jobs.observers import observers
from backwave_django.jobs.schedules import schedules
from backwave_django.testing import Harness
from tests.support.celery.mill import work


@pytest.fixture
def app(monkeypatch):
    """The Celery app, connected as it would be when Django starts."""
    for owner, names in (
        (registry, ("_by_name", "built_in", "finders", "source")),
        (observers, ("_declared", "_states", "_matching")),
        (schedules, ("_declared",)),
        (_state, ("default_app",)),
    ):
        for name in names:
            value = getattr(owner, name)
            monkeypatch.setattr(owner, name, value.copy() if type(value) in {dict, list} else value)
    monkeypatch.setattr(job_type, "_job_types_by_task_name", {})
    monkeypatch.setattr(_state._tls, "current_app", None)
    _state._register_app(work.app)
    work.app.set_default()
    work.NOTES.clear()
    source.install_celery_integration()
    declared_queues = set(work.app.amqp.queues)
    yield work.app
    for name in set(work.app.amqp.queues) - declared_queues:  # Celery adds each queue that is used.
        del work.app.amqp.queues[name]


@pytest.fixture
def conf(app):
    """The app's configuration. Changes are undone after the test."""
    app.finalize()  # Tasks copy their defaults once, and would keep those of this test.
    before = dict(app.conf.changes)
    yield app.conf
    app.conf.changes.clear()
    app.conf.changes.update(before)


@pytest.fixture
def make_app(app):
    """Return a function that replaces the sample project's app by a new one with some settings.

    A task copies settings when it is declared, so the sample project's tasks would not see them.
    """
    made = []

    def make_app(**settings):
        new = Celery("forge", set_as_current=False)
        options = {"pool": "threads"}
        new.config_from_object(
            {"broker_url": "backwave://", "result_backend": "backwave://"}
            | {"broker_transport_options": options}
            | settings
        )
        new.set_default()
        made.append(new)
        return new

    _state._deregister_app(app)
    yield make_app
    for each in made:
        each.close()


@pytest.fixture
def harness(make_app, db):
    """A harness for the tasks of an app from ``make_app``."""
    with Harness(raises=False) as harness:
        yield harness
