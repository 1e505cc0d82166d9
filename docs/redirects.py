"""A Sphinx extension that keeps old links working, by the table in ``redirects.txt``."""

import json
import posixpath
from functools import cache
from html import escape
from pathlib import Path
from typing import Any

TABLE = Path(__file__).with_name("redirects.txt")
# A server never sees a link's anchor, so only the browser can redirect it.
_SCRIPT = """<script>
function followRedirect() {
  const moved = %s;
  const target = moved[location.hash] ?? moved[""];
  if (target) location.replace(target);
}
followRedirect();
addEventListener("hashchange", followRedirect);
</script>"""
_MOVED_PAGE = """<!DOCTYPE html>
<html lang="en"><meta charset="utf-8"><meta name="robots" content="noindex">
<title>This page has moved</title>{script}
<p>This page <a href="{target}">has moved</a>.</p></html>
"""


@cache
def _read_table() -> dict[str, dict[str, str]]:
    """Return the relative URLs to which each page's old anchors lead. "" is the page itself."""
    pages: dict[str, dict[str, str]] = {}
    for line in TABLE.read_text().splitlines():
        if line and not line.startswith("#"):
            (page, *anchor), (new_page, *new_anchor) = (
                each.partition("#") for each in line.split()
            )
            path = posixpath.relpath(new_page, posixpath.dirname(page) or ".")
            pages.setdefault(page, {})["".join(anchor)] = f"{path}.html{''.join(new_anchor)}"
    return pages


def add_script(_app: Any, page: str, _template: str, context: dict[str, Any], _tree: Any) -> None:
    """Let a page redirect the links to sections that it no longer has."""
    if moved := _read_table().get(page):
        context["body"] += _SCRIPT % json.dumps(moved)


def write_moved_pages(app: Any, error: Exception | None) -> None:
    """Put a redirect in the place of each page that is gone."""
    if error is not None or app.builder.format != "html":
        return
    for page, moved in _read_table().items():
        if page not in app.env.found_docs:
            text = _MOVED_PAGE.format(script=_SCRIPT % json.dumps(moved), target=escape(moved[""]))
            Path(app.outdir, f"{page}.html").write_text(text)


def setup(app: Any) -> None:
    """Connect the extension to Sphinx."""
    app.connect("html-page-context", add_script)
    app.connect("build-finished", write_moved_pages)
