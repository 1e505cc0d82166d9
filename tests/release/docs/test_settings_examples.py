"""A reader who pastes one example of settings after another loses none of them."""

import re

import pytest

from tests.release.docs.pages import ADD_TO_SETTINGS, GUIDES, Guide

PAGES = {
    page: blocks
    for page in sorted(f"{path.parent.name}/{path.name}" for path in GUIDES.glob("*/*.md"))
    if (blocks := [b for b in Guide(page).blocks("python") if re.match(r"# (shop/)?settings", b)])
}


@pytest.fixture(autouse=True)
def _surroundings(monkeypatch):
    """Supply what the examples read, and keep them from configuring this process."""
    for name in ("JOB_KEY", "SENTRY_DSN", "DATABASE_PASSWORD", "SECRET_KEY", "ALLOWED_HOSTS"):
        monkeypatch.setenv(name, "value")
    for name in ("ENVIRONMENT", "ADMINS", "FROM_EMAIL"):
        monkeypatch.setenv(name, "value")
    monkeypatch.setenv("SHARD", "eu")
    monkeypatch.setenv("DATABASE_URL", "postgres://db/shop")
    monkeypatch.setenv("EMAIL_URL", "smtp://mail")
    monkeypatch.setattr("sentry_sdk.init", lambda **_: None)
    monkeypatch.setattr("structlog.configure", lambda **_: None)


def paths_in(value, path=()):
    """Return the path of each key in nested dictionaries, and of each string in a list."""
    if isinstance(value, dict):
        return {path}.union(*(paths_in(each, (*path, key)) for key, each in value.items()))
    if isinstance(value, list) and path != ("ADMINS",):  # Its form depends on Django's version.
        return {path, *((*path, each) for each in value if isinstance(each, str))}
    return {path}


def find_lost_settings(blocks, folder):
    """Paste ``blocks`` into one file, and return the settings that a later one has dropped."""
    names = {"INSTALLED_APPS": [], "BACKWAVE": {}, "DATABASES": {"default": {}}}
    names["__file__"] = str(folder / "shop/settings.py")
    pasted = present = set()
    for block in blocks:
        exec(block, names)  # noqa: S102 - our own documentation
        # The guide to logging replaces a formatter on purpose.
        settings = {name: names[name] for name in names if name.isupper()}
        present = paths_in(settings | {"LOGGING": None})
        pasted = pasted | present
    return pasted - present


@pytest.mark.parametrize("page", PAGES)
def test_each_setting_of_a_page_survives(page, tmp_path):
    assert find_lost_settings(PAGES[page], tmp_path) == set()


@pytest.mark.parametrize("order", [list, reversed])
def test_additions_from_all_pages_survive_each_other(order, tmp_path):
    blocks = [each for page in PAGES.values() for each in page if each.startswith(ADD_TO_SETTINGS)]
    assert len(blocks) > 10
    assert find_lost_settings(order(blocks), tmp_path) == set()


def test_only_a_first_setup_assigns_the_whole_dictionary():
    assigning = {
        page
        for page, blocks in PAGES.items()
        if any(re.search(r"(?m)^BACKWAVE =", block) for block in blocks)
    }
    assert assigning == {
        "integrate/come-from-celery.md",
        "integrate/use-django-tasks.md",
        "operate/production.md",
    }


def test_lost_setting_is_found(tmp_path):
    blocks = ['BACKWAVE = {"ALERTS": "admins"}', 'BACKWAVE = {"HINTS": False}']
    assert find_lost_settings(blocks, tmp_path) == {("BACKWAVE", "ALERTS")}
