"""The docs as a site: its build, its list of objects, and its search in a real browser."""

import re
import subprocess
import sys
import zlib

import pytest

from tests.release.formats.record import run_keeper_module
from tests.support.browser import launch_browser
from tests.support.paths import ROOT

FIRST_RESULTS = {
    "retry": "how-to/write/retries-and-timeouts.html",
    "worker": "how-to/operate/deploy.html",
    "schedule": "how-to/write/schedules.html",
    "backoff": "how-to/write/retries-and-timeouts.html",
    "why is my task stuck?": "how-to/operate/troubleshooting.html",
    "PeriodicTask": "how-to/write/schedules.html",
    "JobHandle": "reference/api/handles.html#backwave_django.JobHandle",
    "wait_for": "reference/api/context.html#backwave_django.JobContext.wait_for",
    "POOL_SIZE": "reference/settings.html#GROUPS.POOL_SIZE",
}


def objects_of(site):
    """Return the kind and the address of each name in ``objects.inv``."""
    packed = (site / "objects.inv").read_bytes().split(b"\n", 4)[4]
    found = re.findall(
        r"(?m)^(\S+) (py:\w+|std:setting) \S+ (\S+)", zlib.decompress(packed).decode()
    )
    return {name: (kind, address.replace("$", name)) for name, kind, address in found}


def assert_lists_the_public_surface(site, folder):
    run_keeper_module("surface", folder=folder)
    objects = objects_of(site)
    names = {
        line.replace("backwave", "backwave_django", 1)
        for line in (folder / "surface.txt").read_text().splitlines()
        if re.fullmatch(r"backwave\.[\w.]+", line)
    }
    # The members of enums and the fields of models are listed under their class.
    wanted = {name for name in names if not re.search(r"\.[A-Z_]+$|\.models\.\w+\.", name)}
    same = {f"backwave_django.tasks.{name}" for name in ("job_of", "job_options")}
    assert len(wanted) > 300
    assert wanted - same - set(objects) == set()
    rows = re.findall(r"(?m)^\| `[A-Z_]+` \|", (ROOT / "docs/reference/settings.md").read_text())
    assert sum(kind == "std:setting" for kind, _ in objects.values()) == len(rows)
    for _, address in objects.values():
        page, _, anchor = address.partition("#")
        assert f'id="{anchor}"' in (site / page).read_text(), address


def assert_llms_txt_leads_to_the_pages(site):
    links = dict(re.findall(r"(?m)^- \[(.+?)\]\(/?(.+?)\)", (site / "llms.txt").read_text()))
    assert [link for link in links.values() if not (site / link).exists()] == []
    cheat_sheet = (ROOT / "docs/reference/cheat-sheet.md").read_text()
    assert (site / links["Cheat sheet"]).read_text() == cheat_sheet


@pytest.mark.smoke
def test_site_lists_each_public_name_and_its_search_finds_guides_first(tmp_path):
    site = tmp_path / "site"
    build = [sys.executable, "-m", "sphinx", "-qW", "--keep-going", ROOT / "docs", site]
    subprocess.run(build, check=True)
    assert_lists_the_public_surface(site, tmp_path)
    assert_llms_txt_leads_to_the_pages(site)
    assert "until you run backwave_resume --all" in (site / "reference/commands.html").read_text()
    with launch_browser(tmp_path) as page:
        page.open(f"{site.as_uri()}/index.html")
        captions = "[...document.querySelectorAll('.sidebar-tree .caption')]"
        assert page.run(f"{captions}.map(each => each.textContent)") == [
            *("Write jobs", "Integrate", "Deploy and operate", "Look up", "Contribute")
        ]
        page.wait_for("document.querySelector('.copybtn')")
        for query, address in FIRST_RESULTS.items():
            page.open(f"{site.as_uri()}/search.html?q={query}")
            page.wait_for("document.querySelector('ul.search a')")
            first = page.run("document.querySelector('ul.search a').getAttribute('href')")
            # A guide may be found by any of its sections.
            assert (query, first if "#" in address else first.partition("#")[0]) == (query, address)
