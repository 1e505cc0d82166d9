"""Fixtures that log in users with given permissions, and the markup checks for every page."""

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

VIEW_PERMISSIONS = ("view_job", "view_queue", "view_pump", "view_operatoraction")


class MarkupChecker(HTMLParser):
    """Collects markup that a strict content security policy or a screen reader would reject."""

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


def checked_html(response: Any) -> str:
    """Return a response's HTML, after asserting that it has status 200 and valid markup."""
    assert response.status_code == 200, response
    text: str = response.content.decode()
    page = MarkupChecker()
    page.feed(text)
    assert page.refused == []
    assert page.tables == page.captions
    return text


def confirm_action(client: Client, url: str, **values: object) -> Any:
    """Open an action's confirmation page, submit its form with ``values``, and follow redirects."""
    confirmation_page = client.get(url)
    checked_html(confirmation_page)
    return client.post(url, {"seen": confirmation_page.context["seen"], **values}, follow=True)


def flash_messages(response: Any) -> list[str]:
    """Return the messages that Django's messages framework shows on the page."""
    return [str(message) for message in response.context["messages"]]


def create_row(model: str) -> object:
    """Create a row of ``model`` for its admin pages and actions, and return its key."""
    factories: dict[str, Callable[[], Any]] = {
        "failuregroup": _create_failure_group,
        "job": lambda: JobFactory.create(due_at=timezone.now() + timedelta(days=1)),
        "jobtype": lambda: "shop.send_receipt",
        "limit": LimitFactory.create,
        "operatoraction": OperatorActionFactory.create,
        "pump": lambda: PumpFactory.create(seen_at=timezone.now()),
        "queue": lambda: QueueFactory.create(name="mail"),
        "schedule": lambda: ScheduleFactory.create(next_at=timezone.now() + timedelta(hours=1)),
        "workflow": lambda: JobFactory.create(workflow=WorkflowFactory.create().pk).workflow,
    }
    row = factories[model]()
    return getattr(row, "pk", row)


def _create_failure_group() -> object:
    JobFactory.create(state="dead_lettered", fingerprint="ab12", failed_at=T0)
    return FailureGroupFactory.create(fingerprint="ab12")


@pytest.fixture
def login_with(client: Client) -> Callable[..., Client]:
    """Return a function that logs in a staff user with exactly the given permissions.

    Without arguments, the user gets the view permissions.
    """

    def log_in(*codenames: str) -> Client:
        names = codenames or VIEW_PERMISSIONS
        user = User.objects.create_user(f"person-{User.objects.count()}", is_staff=True)
        permissions = Permission.objects.filter(
            content_type__app_label="backwave", codename__in=names
        )
        assert {permission.codename for permission in permissions} == set(names)
        user.user_permissions.set(permissions)
        client.force_login(user)
        return client

    return log_in
