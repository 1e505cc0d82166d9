"""The reference pages say what the code says."""

import pytest

from backwave_django.conf import GroupSettings
from backwave_django.conf.reference import format_settings_help
from tests.tools.reference import API, PAGES, TABLE, regenerate_tables
from tests.tools.reference_api import render_pages


@pytest.mark.parametrize("page", PAGES, ids=lambda page: page.stem)
def test_tables_are_those_of_the_code(page):
    text = page.read_text()
    assert TABLE.search(text)
    assert text == regenerate_tables(text), "run: python -m tests.tools.reference"


def test_api_pages_are_those_of_the_code():
    written = {path.stem: path.read_text() for path in API.iterdir()}
    assert written == render_pages(), "run: python -m tests.tools.reference"


def test_help_of_runpumps_has_no_markdown():
    text = format_settings_help(GroupSettings)
    assert "`" not in text
    assert "](" not in text
