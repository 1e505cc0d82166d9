"""A package may still use the backport. Each framework gets what is its own."""

import django_tasks
import pytest
from django.tasks import signals as built_in_signals
from django_tasks import exceptions, signals

pytestmark = pytest.mark.slow

SIGNALS = ("task_enqueued", "task_started", "task_finished")


@django_tasks.task(takes_context=True)
def of_a_package(context):
    assert type(context) is django_tasks.TaskContext
    return 7


@pytest.fixture
def heard():
    heard = []

    def hear(signal, task_result, **_):
        heard.append((signal, type(task_result)))

    both = [getattr(module, name) for module in (signals, built_in_signals) for name in SIGNALS]
    for signal in both:
        signal.connect(hear)
    yield heard
    for signal in both:
        signal.disconnect(hear)


def test_task_of_the_backport_has_its_signals_and_results(run, heard):
    result = of_a_package.enqueue()
    run()
    assert heard == [(getattr(signals, name), django_tasks.TaskResult) for name in SIGNALS]
    result.refresh()
    assert result.status is django_tasks.TaskResultStatus.SUCCESSFUL
    assert result.return_value == 7


@pytest.mark.django_db
def test_task_of_the_backport_raises_its_errors():
    with pytest.raises(exceptions.TaskResultDoesNotExist):
        of_a_package.get_result("nothing")
    with pytest.raises(exceptions.InvalidTaskError):
        of_a_package.using(queue_name="nowhere")
