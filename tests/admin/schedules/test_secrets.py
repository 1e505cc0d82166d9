"""The form of a schedule masks secret arguments, and keeps them when it is saved."""

import json
from datetime import date
from decimal import Decimal
from typing import Annotated

import pytest
from pydantic import AfterValidator, BaseModel, SecretStr

import backwave_django as backwave
from backwave_django.models import Schedule
from tests.admin.conftest import checked_html, confirm_action
from tests.support.admin.schedules import ADD, FORM, url

pytestmark = [pytest.mark.slow, pytest.mark.django_db]

MASK = "********"
EDIT = url("edit", "mine")
ACCOUNTS = [{"user": "ann", "token": "hunter3"}, {"user": "bob", "token": "hunter4"}]
STORED = {"api_key": "hunter2", "days": 1, "to": ACCOUNTS, "dsn": "redis://:hunter5@cache/0"}


@backwave.job("tests.admin.sync", schedulable=True)
def sync(api_key: str, days: int, to: list, dsn: str = "") -> None:
    """Has secrets in its arguments."""


@backwave.job("tests.admin.log_in", schedulable=True)
def log_in(password: str, days: int, /) -> None:
    """Has a secret that is stored without its name."""


def submit(client, address, arguments, job=sync):
    values = {"wire_name": job.wire_name, "arguments": json.dumps(arguments)}
    return confirm_action(client, address, **FORM | values)


def open_form(client):
    page = client.get(EDIT)
    assert "hunter" not in checked_html(page)
    return json.loads(page.context["form"]["arguments"].value())


def stored(part="kwargs"):
    return json.loads(Schedule.objects.get().payload)[part]


@pytest.mark.parametrize(
    "change",
    [
        lambda _arguments: None,
        lambda arguments: arguments.update(days=7),
        lambda arguments: arguments.update(api_key="new", dsn="redis://:other@cache/1"),
        lambda arguments: arguments["to"].reverse(),
        lambda arguments: arguments["to"].pop(0),
        lambda arguments: arguments["to"][1].update(user="cy"),
    ],
    ids=["nothing", "other argument", "new secrets", "reorder", "remove", "sibling"],
)
def test_a_saved_form_keeps_the_secrets_that_it_masks(admin_client, change):
    submit(admin_client, ADD, STORED)
    shown, expected = open_form(admin_client), json.loads(json.dumps(STORED))
    change(shown)
    change(expected)
    submit(admin_client, EDIT, shown)
    assert stored() == expected


@pytest.mark.parametrize(
    "change",
    [
        {"dsn": f"redis://{MASK}@elsewhere/0"},
        {"days": MASK},
        {"to": [{"user": "cy", "token": MASK}]},
    ],
    ids=str,
)
def test_a_mask_that_was_changed_or_moved_is_refused(admin_client, change):
    submit(admin_client, ADD, STORED)
    page = checked_html(submit(admin_client, EDIT, open_form(admin_client) | change))
    assert "its secret cannot be kept" in page
    assert "hunter" not in page
    assert stored() == STORED


def test_a_positional_secret_is_masked_and_kept(admin_client):
    submit(admin_client, ADD, ["hunter2", 1], log_in)
    assert open_form(admin_client) == [MASK, 1]
    submit(admin_client, EDIT, [MASK, 7], log_in)
    assert stored("args") == ["hunter2", 7]


class Feed(BaseModel):
    phrase: SecretStr
    since: date
    days: set[int]


def test_form_edits_a_model_and_keeps_its_secret(admin_client):
    @backwave.job("tests.admin.fetch", schedulable=True, share=lambda feed: str(feed.since))
    def fetch(feed: Feed) -> None:
        pass

    feed = {"phrase": "hunter2", "since": "2027-03-01", "days": [1]}
    submit(admin_client, ADD, {"feed": feed}, fetch)
    shown = open_form(admin_client)
    shown["feed"]["days"].append(2)
    submit(admin_client, EDIT, shown, fetch)
    call = fetch.decode(Schedule.objects.get().payload, 1)
    assert call.kwargs == {"feed": Feed(**feed | {"days": {1, 2}})}


@pytest.mark.parametrize(
    "annotation",
    [
        Annotated[Decimal, AfterValidator(lambda euros: euros * 100)],
        Annotated[SecretStr, AfterValidator(lambda text: SecretStr(f"#{text.get_secret_value()}"))],
    ],
    ids=["decimal", "secret"],
)
def test_form_does_not_transform_an_untouched_field_again(admin_client, annotation):
    class Plan(BaseModel):
        value: annotation

    @backwave.job("tests.admin.bill", schedulable=True)
    def bill(plan: Plan, days: int) -> None:
        pass

    submit(admin_client, ADD, {"plan": {"value": "5"}, "days": 1}, bill)
    submit(admin_client, EDIT, open_form(admin_client) | {"days": 2}, bill)
    call = bill.decode(Schedule.objects.get().payload, 1)
    assert call.kwargs == {"plan": Plan(value="5"), "days": 2}
