"""Looking at jobs as an operator would."""

from datetime import datetime
from typing import Any

from django.contrib import admin

from backwave_django.admin.base.pages import ReadOnlyAdmin
from backwave_django.monitor import read_overview, run_diagnostics

ADMINS = [each for each in admin.site._registry.values() if isinstance(each, ReadOnlyAdmin)]


def look(client: Any, *, now: datetime) -> None:
    """Open what people open: the first page, the doctor, all lists, and some rows of each."""
    read_overview(clock=now)
    run_diagnostics(node_clock=now)
    for page in ADMINS:
        assert client.get(page.url("changelist")).status_code == 200, page
        for row in page.model._default_manager.all()[:3]:
            assert client.get(page.url("change", row.pk)).status_code in {200, 302}, row
