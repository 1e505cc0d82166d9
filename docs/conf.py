"""How Sphinx builds these pages."""

import re
import subprocess
import sys
from importlib import metadata
from pathlib import Path
from typing import Any

HERE = Path(__file__).parent

project = "Backwave"
author = "The Backwave authors"
copyright = f"2026, {author}"  # noqa: A001 - Sphinx's name
release = metadata.version("backwave-django")

extensions = ["myst_parser"]
source_suffix = {".md": "markdown"}
exclude_patterns = ["_build"]
myst_heading_anchors = 3

html_theme = "furo"
html_title = "Backwave"

# The pictures of the architecture show the code that the pages are built from.
subprocess.run([sys.executable, HERE / "diagram.py"], check=True)


def add_navigation(_app: Any, name: str, source: list[str]) -> None:
    """Give each index a table of contents from its links, so that the pages stay plain Markdown."""
    if name.endswith("index"):
        pages = dict.fromkeys(re.findall(r"\]\((\w[\w/-]*)\.md\)", source[0]))
        source[0] += "\n".join(("", "```{toctree}", ":hidden:", "", *pages, "```", ""))


def setup(app: Any) -> None:
    """Connect these pages' own step to Sphinx."""
    app.connect("source-read", add_navigation)
