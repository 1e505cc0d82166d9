"""Numbers for people follow the locale, and those that programs read do not."""

import re
from datetime import timedelta
from html.parser import HTMLParser

import pytest
from django.utils import numberformat, timezone, translation

from backwave_django import monitor
from backwave_django.admin.display import cells
from backwave_django.models import Pump
from tests.support.factories import PumpFactory
from tests.tools.admin_tour import pages
from tests.tools.admin_tour.incident import Incident

pytestmark = pytest.mark.slow


MARK = "\N{CURRENCY SIGN}"
FOR_PEOPLE = {"aria-label", "data-label", "title"}


class LocalisedAttributes(HTMLParser):
    def __init__(self, html):
        super().__init__()
        self.found = []
        self.feed(html)

    def handle_starttag(self, tag, attrs):
        marked = {name for name, value in attrs if MARK in (value or "")}
        self.found += [f"<{tag} {name}>" for name in marked - FOR_PEOPLE]


@pytest.mark.long
@pytest.mark.django_db
def test_no_page_localises_an_attribute_a_pid_or_an_id(admin_client, settings, monkeypatch):
    settings.LANGUAGE_CODE, settings.USE_THOUSAND_SEPARATOR = "de", True
    Incident(dead=12)
    # Small numbers look the same in all locales, so each one that is localised gets a mark.
    localise = numberformat.format

    def marked(*args, **kwargs):
        return ("" if kwargs.get("use_l10n") is False else MARK) + localise(*args, **kwargs)

    monkeypatch.setattr(numberformat, "format", marked)
    addresses = pages.list_urls() | pages.detail_urls() | pages.confirmation_urls()
    shown = {name: admin_client.get(address).text for name, address in addresses.items()}
    assert MARK in shown["queues"]
    found = {(name, it) for name, html in shown.items() for it in LocalisedAttributes(html).found}
    assert not found
    assert f"{Pump.objects.latest('pk').hostname}:{MARK}" not in shown["pumps"]
    assert not re.search(rf"&rsaquo; {MARK}", shown["log entry"])


@pytest.mark.django_db
def test_german_pages_have_german_separators(admin_client, settings):
    settings.LANGUAGE_CODE = "de"
    PumpFactory.create(seen_at=timezone.now(), succeeded=1200)
    text = admin_client.get(pages.url("pump_changelist")).text
    assert ("1.200" in text, "1,200" in text) == (True, False)
    with translation.override("de"):
        assert str(monitor.CappedCount(10_000, more=True)) == "10.000+"
        assert cells.format_short_duration(timedelta(seconds=1.5)) == "1,5 s"
        assert "0,5" in cells.format_percentage(1, 200)
