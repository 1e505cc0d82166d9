"""Long work counts on a terminal, and says what it did if it is interrupted."""

import signal
from io import StringIO

import pytest
from django.core.management import BaseCommand, CommandError, call_command

from backwave_django.core import bounds
from backwave_django.management.progress import InterruptibleProgress
from backwave_django.models import Job
from tests.support.factories import DependencyFactory, JobFactory
from tests.support.management.terminal import Terminal

pytestmark = pytest.mark.django_db


@pytest.mark.parametrize(
    ("arguments", "number", "said"),
    [
        (["backwave_requeue", "--queue=default"], signal.SIGINT, "Requeued 2 jobs.\n"),
        (["backwave_purge"], signal.SIGTERM, "Deleted 2 rows past their retention period.\n"),
    ],
)
def test_interrupted_command_says_exactly_what_it_did(monkeypatch, arguments, number, said):
    monkeypatch.setattr(bounds, "MAX_BATCH", 2)
    monkeypatch.setattr(bounds, "PURGE_BATCH", 2)
    JobFactory.create_batch(5, state="expired")
    out, terminal, before = StringIO(), Terminal(number), signal.getsignal(number)
    with pytest.raises(CommandError, match="Interrupted") as caught:
        call_command(*arguments, stdout=out, stderr=terminal)
    assert (out.getvalue(), caught.value.returncode) == (said, 128 + number)
    assert Job.objects.filter(state="expired").count() == 3
    assert terminal.getvalue().endswith("so far\r\x1b[K")
    assert signal.getsignal(number) == before


def test_forwarded_signal_counts_once():
    with (
        pytest.raises(BaseException, match="To continue"),
        InterruptibleProgress(BaseCommand()),
    ):
        list(map(signal.raise_signal, [signal.SIGINT] * 2))


def test_pipe_gets_the_result_with_the_dependents_and_no_counter(monkeypatch):
    monkeypatch.setattr(bounds, "MAX_BATCH", 1)
    DependencyFactory.create(
        parent__state="dead_lettered", child__state="cancelled", child__cause="parent"
    )
    out, err = StringIO(), StringIO()
    call_command("backwave_requeue", "--queue=default", stdout=out, stderr=err)
    assert (out.getvalue(), err.getvalue()) == ("Requeued 1 job.\nRequeued 1 dependent job.\n", "")
