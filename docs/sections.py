"""A Sphinx extension that gives the site's search the text of each section.

Sphinx's own index knows only which pages contain a word. ``search.js`` needs more than that to rank
sections against a whole question. ``keywords.txt`` adds the words that readers would search for,
but that a section's text does not use.
"""

import json
from collections.abc import Iterator
from pathlib import Path
from typing import Any

from docutils import nodes

SCRIPT = "sections.js"
KEYWORDS = Path(__file__).with_name("keywords.txt")


def _read_sections(app: Any, page_name: str) -> Iterator[dict[str, str]]:
    page_title = app.env.titles[page_name].astext()
    for section in app.env.get_doctree(page_name).findall(nodes.section):
        is_top_level = isinstance(section.parent, nodes.document)
        own_parts = (part for part in section[1:] if not isinstance(part, nodes.section))
        text = " ".join(part.astext() for part in own_parts)
        yield {
            "page": page_name,
            "pageTitle": page_title,
            "anchor": "" if is_top_level else f"#{section['ids'][0]}",
            "heading": section[0].astext(),
            "text": text,
        }


def _add_keywords(sections: list[dict[str, str]]) -> None:
    lines = (line for line in KEYWORDS.read_text().splitlines() if line and line[0] != "#")
    keywords = dict(line.split(maxsplit=1) for line in lines)
    for section in sections:
        section["keywords"] = keywords.pop(section["page"] + section["anchor"], "")
    if keywords:
        raise ValueError(f"{KEYWORDS.name} names sections that do not exist: {', '.join(keywords)}")


def write_sections(app: Any, error: Exception | None) -> None:
    """Write all sections to a script, because a page that is opened from disk cannot fetch JSON."""
    if error is None and app.builder.format == "html":
        pages = sorted(
            page for page in app.env.found_docs if "nosearch" not in app.env.metadata[page]
        )
        sections = [section for page in pages for section in _read_sections(app, page)]
        _add_keywords(sections)
        Path(app.outdir, "_static", SCRIPT).write_text(f"var SECTIONS = {json.dumps(sections)};")


def add_script(app: Any, page_name: str, *_context: object) -> None:
    """Load the sections on the search page only."""
    if page_name == "search":
        app.add_js_file(SCRIPT)


def setup(app: Any) -> None:
    """Connect the extension to Sphinx."""
    app.connect("html-page-context", add_script)
    app.connect("build-finished", write_sections)
