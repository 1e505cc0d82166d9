"""What is left of a customer after all jobs about them were deleted."""

import logging
from datetime import timedelta
from io import StringIO
from uuid import UUID

import pytest
from cryptography.fernet import Fernet
from django.apps import apps
from django.core.management import call_command
from django.core.management.base import CommandError
from django.utils import timezone

import backwave_django as backwave
from backwave_django.core.lifecycle.retries import Retry
from backwave_django.models import Job, OperatorAction
from backwave_django.testing import Harness
from tests.support.management.commands import run

ANN = "ann@example.com"
logger = logging.getLogger("shop")


@backwave.job("erased.charge", retry=Retry(max_attempts=2))
def charge(email: str) -> str:
    """Return, log and raise words about the customer."""
    logger.warning("charging %s", email)
    if email.startswith("Re: "):
        return email
    raise ValueError(f"no card of {email}")


@backwave.on_outcome("dead_lettered", jobs=charge)
@backwave.job("erased.tell")
def tell(event: backwave.OutcomeEvent) -> str | None:
    """Observe; this job holds what the other one said."""
    return event.message


def everything_stored():
    models = apps.get_app_config("backwave").get_models()
    return str([list(model._default_manager.values()) for model in models])


@pytest.mark.django_db
def test_nothing_about_a_customer_is_left_in_any_table():
    about = charge.options(
        tags={"customer": ANN}, unique=f"charge:{ANN}", if_duplicate="allow_after_failure"
    )
    with Harness(now=timezone.now() - timedelta(hours=1), raises=False) as harness:
        failed = about.enqueue(ANN)
        about.options(unique=f"reply:{ANN}", if_duplicate="allow_after_failure").enqueue(
            f"Re: {ANN}"
        )
        harness.advance(minutes=5)
        about.enqueue(ANN)
    assert everything_stored().count(ANN) >= 10
    chosen = ("backwave_delete", f"--tag=customer={ANN}", "--reason=request 881")
    out = run(*chosen, "--number=3")
    assert out.splitlines() == [
        "Deleted 3 jobs.",
        "Left 1 unfinished job alone. Cancel such jobs, then repeat the command.",
    ], "its observer's job is one of them"
    assert "Found 1 job." in run(*chosen, "--dry-run", "--include-waiting")
    assert run(*chosen, "--number=1", "--include-waiting") == "Cancelled 1 job.\nDeleted 1 job.\n"
    assert ANN not in everything_stored()
    assert not Job.objects.exists()
    entries = OperatorAction.objects.filter(action="delete").order_by("pk")
    assert [(entry.reason, entry.before, entry.after) for entry in entries] == [
        ("request 881", {"tag": "customer"}, {"done": number}) for number in (3, 1)
    ]
    assert str(failed.id) not in everything_stored()
    with pytest.raises(CommandError, match="No job matches"):
        run(*chosen, "--number=0")


@pytest.mark.django_db
@pytest.mark.parametrize(
    ("keys", "condition", "warns"),
    [(1, f"--search={ANN}", True), (0, f"--search={ANN}", False), (1, "--queue=default", False)],
)
def test_search_warns_that_it_misses_encrypted_data(settings, keys, condition, warns):
    settings.BACKWAVE = {"SECRET_KEYS": [Fernet.generate_key().decode()] * keys}
    errors = StringIO()
    with pytest.raises(CommandError, match="Found 0 jobs"):
        call_command("backwave_delete", condition, "--reason=request 881", stderr=errors)
    assert ("cannot read encrypted" in errors.getvalue()) is warns


def test_waiting_jobs_are_chosen_by_conditions_only():
    with pytest.raises(CommandError, match="needs conditions"):
        run("backwave_delete", UUID(int=1), "--include-waiting", "--reason=request 881")


@pytest.mark.django_db
@pytest.mark.parametrize(
    "condition", ["--about=shop.order:42", "--tag=customer=42", f"--search={ANN}"]
)
def test_schedule_of_the_customer_is_named(condition):
    for key, email in ((42, ANN), (43, "bob@example.com")):
        call = charge.options(about=f"shop.order:{key}", tags={"customer": key}).s(email)
        backwave.save_schedule(f"monthly:{key}", "0 8 1 * *", job=call)
    with pytest.raises(CommandError, match="Found 0 jobs"):
        call_command("backwave_delete", condition, "--reason=x", stderr=(said := StringIO()))
    assert (
        said.getvalue()
        == "Schedule 'monthly:42' also matches, and is kept. Delete it separately.\n"
    )


@pytest.mark.django_db
def test_command_warns_before_it_cancels_a_shared_step():
    part = charge.options(tags={"customer": 42}).enqueue(ANN)
    charge.options(after=part).enqueue("bob@example.com")
    arguments = ("--tag=customer=42", "--include-waiting", "--reason=x")
    with pytest.raises(CommandError, match="Found 1 job"):
        call_command("backwave_delete", *arguments, stderr=(said := StringIO()))
    assert "also cancels 1 dependent job" in said.getvalue()
