"""The reference pages say what the code says."""

import re

import pytest

from backwave_django.conf import GroupSettings
from backwave_django.conf.reference import listing
from tests.reference import PAGES, ROOT, TABLE, renewed
from tests.released.test_released import CONTRADICTIONS

pytestmark = pytest.mark.ci


@pytest.mark.parametrize("page", PAGES, ids=lambda page: page.stem)
def test_tables_are_those_of_the_code(page):
    text = page.read_text()
    assert TABLE.search(text)
    assert text == renewed(text), "run: python -m tests.reference"


def test_api_page_has_every_public_name():
    lines = (ROOT / "tests" / "released" / "surface.txt").read_text().splitlines()
    surface = "\n".join(set(lines) - CONTRADICTIONS)
    names = set(re.findall(r"^backwave[\w.]*\.([A-Za-z]\w*)$", surface, flags=re.MULTILINE))
    page = (ROOT / "docs" / "reference" / "api.md").read_text()
    assert names
    assert names - set(re.findall(r"`(?:async )?(\w+)[`(]", page)) == set()


def test_help_of_runpumps_has_no_markdown():
    text = listing(GroupSettings)
    assert "`" not in text
    assert "](" not in text
