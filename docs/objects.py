"""A Sphinx extension that finds the Python objects and the settings in plain Markdown pages.

Each gets an anchor with its full name, and so an entry in the search and in ``objects.inv``.
"""

from collections.abc import Iterator
from typing import Any

from docutils import nodes

PACKAGE = "backwave_django"


def note_objects(app: Any, page: nodes.document) -> None:
    """Add the anchors to a page, and tell Sphinx about them."""
    if app.env.docname.startswith("reference/api/"):
        for name, kind, node in _python_objects(page):
            node["ids"].insert(0, name)
            app.env.get_domain("py").note_object(name, kind, name, location=node)
    elif app.env.docname == "reference/settings":
        for name, node in _settings(page):
            node["ids"].append(name)
            app.env.get_domain("std").note_object("setting", name, name, location=node)


def _python_objects(page: nodes.document) -> Iterator[tuple[str, str, nodes.Element]]:
    """Yield the name, kind and node of each object. A heading names it, and a signature follows."""
    for section in _sections(page.next_node(nodes.section)):
        name = f"{PACKAGE}.{section[0].astext()}"
        is_class = section[1].astext().startswith("class ")
        yield name, "class" if is_class else "function", section
        for before, part in zip(section.children, section.children[1:], strict=False):
            if before.astext() == "Attributes:":
                for item in part.children:
                    yield f"{name}.{item.next_node(nodes.literal).astext()}", "attribute", item
        for method in _sections(section):
            yield f"{name}.{method[0].astext().rpartition('.')[2]}", "method", method


def _settings(page: nodes.document) -> Iterator[tuple[str, nodes.Element]]:
    """Yield the name and the node of each setting, such as ``GROUPS.POOL_SIZE``."""
    for section in _sections(page.next_node(nodes.section)):
        heading = section[0].astext()
        prefix = "" if heading == "Project" else f"{heading.upper()}."
        for body in section.findall(nodes.tbody):
            for row in body.children:
                key = row.next_node(nodes.literal)
                yield prefix + key.astext(), key.parent


def _sections(parent: Any) -> list[Any]:
    return [each for each in parent.children if isinstance(each, nodes.section)]


def setup(app: Any) -> None:
    """Connect the extension to Sphinx."""
    app.add_crossref_type("setting", "setting", objname="setting")
    # This must run before Sphinx collects the headings for the table of contents.
    app.connect("doctree-read", note_objects, priority=400)
