"""How Sphinx builds these pages."""

import posixpath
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

sys.path.insert(0, str(HERE))
extensions = [
    "myst_parser",
    "sphinx_copybutton",
    "sphinx_llms_txt",
    "objects",
    "sections",
]
source_suffix = {".md": "markdown"}
exclude_patterns = ["_build"]
myst_heading_anchors = 3
# Readers copy options such as --all, and settings with quotes, from running text.
smartquotes = False

html_theme = "furo"
html_title = "Backwave"
html_search_scorer = str(HERE / "search.js")
html_use_index = False
# The button copies commands without their prompts and their output.
copybutton_prompt_text = r">>> |\.\.\. |\$ "
copybutton_prompt_is_regexp = True

llms_txt_summary = "Durable background jobs for Django. Start with the cheat sheet."
llms_txt_full_file = False

# The pictures of the architecture show the code that the pages are built from.
subprocess.run([sys.executable, HERE / "diagram.py"], check=True)


def add_navigation(_app: Any, name: str, source: list[str]) -> None:
    """Build the sidebar from the links of the indexes, so that the pages stay plain Markdown."""
    if name == "index":
        source[0] += _contents(["tutorial/first-job", "how-to/index"])
        for group in (HERE / "how-to/index.md").read_text().split("\n## ")[1:]:
            guides = [posixpath.normpath(f"how-to/{page}") for page in _linked(group)]
            source[0] += _contents(guides, caption=group.partition("\n")[0])
        parts = ["reference/index", "explanation/index", "glossary", "changelog"]
        source[0] += _contents(parts, caption="Look up")
        source[0] += _contents(["internals/index"], caption="Contribute")
    elif name in {"reference/index", "explanation/index", "internals/index"}:
        source[0] += _contents(_linked(source[0]))
    elif name == "reference/api":
        source[0] += _contents([page for page in _linked(source[0]) if page.startswith("api/")])


def _linked(text: str) -> list[str]:
    return list(dict.fromkeys(re.findall(r"\]\(([\w./-]+)\.md\)", text)))


def _contents(pages: list[str], *, caption: str = "") -> str:
    options = [":hidden:", *([f":caption: {caption}"] if caption else [])]
    return "\n".join(("", "```{toctree}", *options, "", *pages, "```", ""))


def setup(app: Any) -> None:
    """Connect these pages' own step to Sphinx."""
    app.connect("source-read", add_navigation)
