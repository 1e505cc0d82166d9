"""People with exactly the rights that a test gives them, and what every page must hold to."""

from collections.abc import Callable
from datetime import timedelta
from html.parser import HTMLParser
from typing import Any

import pytest
from django.contrib.auth.models import Permission, User
from django.test import Client
from django.utils import timezone

from tests.support.factories import (
    T0,
    FailureGroupFactory,
    JobFactory,
    LimitFactory,
    OperatorActionFactory,
    PumpFactory,
    QueueFactory,
    ScheduleFactory,
    WorkflowFactory,
)

VIEW = ("view_job", "view_queue", "view_pump", "view_operatoraction")


class Page(HTMLParser):
    """What a strict content security policy would refuse, and what a reader could not follow."""

    def __init__(self) -> None:
        super().__init__()
        self.refused: list[str] = []
        self.tables = self.captions = 0

    def handle_starttag(self, tag: str, attrs: list[tuple[str, str | None]]) -> None:
        names = dict(attrs)
        inline = tag == "style" or (tag == "script" and "src" not in names)
        handlers = [name for name in names if name == "style" or name.startswith("on")]
        if inline or handlers:
            self.refused.append(f"<{tag}> {handlers}")
        self.tables += tag == "table"
        self.captions += tag == "caption"
        if tag == "th" and "scope" not in names:
            self.refused.append("<th> without scope")


def text_of(response: Any) -> str:
    """Return the page, once it is sure that it holds to the rules of every page."""
    assert response.status_code == 200, response
    text: str = response.content.decode()
    page = Page()
    page.feed(text)
    assert page.refused == []
    assert page.tables == page.captions
    return text


def confirm(client: Client, url: str, **values: object) -> Any:
    """Open the page that asks, send its form with these values, and follow to where it leads."""
    asked = client.get(url)
    text_of(asked)
    return client.post(url, {"seen": asked.context["seen"], **values}, follow=True)


def told(response: Any) -> list[str]:
    """Return the messages on the page."""
    return [str(message) for message in response.context["messages"]]


def a_row(model: str) -> object:
    """Return the key of a new row that the pages and actions of a model can be about."""
    makers: dict[str, Callable[[], Any]] = {
        "failuregroup": _a_failure,
        "job": lambda: JobFactory.create(due_at=timezone.now() + timedelta(days=1)),
        "jobtype": lambda: "shop.send_receipt",
        "limit": LimitFactory.create,
        "operatoraction": OperatorActionFactory.create,
        "pump": lambda: PumpFactory.create(seen_at=timezone.now()),
        "queue": lambda: QueueFactory.create(name="mail"),
        "schedule": lambda: ScheduleFactory.create(next_at=timezone.now() + timedelta(hours=1)),
        "workflow": lambda: JobFactory.create(workflow=WorkflowFactory.create().pk).workflow,
    }
    made = makers[model]()
    return getattr(made, "pk", made)


def _a_failure() -> object:
    JobFactory.create(state="dead_lettered", fingerprint="ab12", failed_at=T0)
    return FailureGroupFactory.create(fingerprint="ab12")


@pytest.fixture
def person(client: Client) -> Callable[..., Client]:
    """Log in somebody with these rights and no others; without any, somebody who may look."""

    def log_in(*rights: str) -> Client:
        names = rights or VIEW
        user = User.objects.create_user(f"person-{User.objects.count()}", is_staff=True)
        found = Permission.objects.filter(content_type__app_label="backwave", codename__in=names)
        assert {each.codename for each in found} == set(names)
        user.user_permissions.set(found)
        client.force_login(user)
        return client

    return log_in
