"""Draw which package imports which: ``.venv/bin/python docs/diagram.py``.

Each picture shows the parts of one package. A part stands above everything that it imports. An
arrow that others imply is left out: if ``a`` imports ``b`` and ``b`` imports ``c``, there is no
arrow from ``a`` to ``c``. The docs build runs this script, and a test compares the pictures of the
repository with the code.
"""

import sys
from collections.abc import Mapping, Sequence
from graphlib import TopologicalSorter
from html import escape
from itertools import combinations, pairwise
from pathlib import Path

import grimp

PICTURES = {"packages.svg": "backwave_django", "store.svg": "backwave_django.store"}
LEFT_OUT = {"backwave_django.migrations"}  # Django writes them, and nothing imports them.

BOX_WIDTH, BOX_HEIGHT = 116, 30
LANE_WIDTH = 12  # Where an arrow passes between the boxes of a row.
COLUMN_GAP, ROW_GAP, MARGIN = 22, 34, 14
SWEEPS = 24

PICTURE = """\
<svg xmlns="http://www.w3.org/2000/svg" viewBox="0 0 {width:g} {height:g}" width="{width:g}">
<title>What the parts of {package} import</title>
<style>
text {{ font: 14px sans-serif; text-anchor: middle; fill: #1f2328 }}
rect {{ fill: #ddf4ff; stroke: #0969da }}
.page {{ fill: #fff; stroke: none }}
.arrows {{ fill: none; stroke: #57606a; marker-end: url(#tip) }}
</style>
<marker id="tip" viewBox="0 0 8 8" refX="8" refY="4" markerWidth="8" markerHeight="8"
 orient="auto"><path d="M0 0 8 4 0 8z" fill="#57606a"/></marker>
<rect class="page" width="100%" height="100%" rx="8"/>
<g class="arrows">
{arrows}
</g>
{boxes}
</svg>
"""

Node = str | tuple[str, str, int]  # a part, or the passage of an arrow through a row
Row = tuple[Node, ...]
Imports = Mapping[str, frozenset[str]]


def main(arguments: Sequence[str]) -> None:
    """Write the pictures into the given directory, or to where the docs show them."""
    directory = Path(arguments[0] if arguments else Path(__file__).parent / "internals")
    graph = grimp.build_graph("backwave_django", cache_dir=None)
    for name, package in PICTURES.items():
        (directory / name).write_text(picture(package, imports_within(graph, package)))


def imports_within(graph: grimp.ImportGraph, package: str) -> Imports:
    """Return what each part of ``package`` imports of its other parts."""
    parts = sorted(graph.find_children(package) - LEFT_OUT)
    return {
        part: frozenset(
            other
            for other in parts
            if other != part
            and graph.direct_import_exists(importer=part, imported=other, as_packages=True)
        )
        for part in parts
    }


def picture(package: str, imports: Imports) -> str:
    """Return an SVG picture of ``imports``. Raise ``CycleError`` if they go round in a circle."""
    levels: dict[str, int] = {}
    for part in TopologicalSorter(imports).static_order():
        levels[part] = 1 + max((levels[other] for other in imports[part]), default=-1)
    arrows = [_passages(arrow, levels) for arrow in _telling(imports)]
    rows = _untangled(_rows(levels, arrows), arrows)
    return _svg(package, rows, arrows)


def _telling(imports: Imports) -> list[tuple[str, str]]:
    """Return the imports that no chain of others implies."""
    below: dict[str, frozenset[str]] = {}
    for part in TopologicalSorter(imports).static_order():
        below[part] = imports[part].union(*(below[other] for other in imports[part]))
    return [
        (part, other)
        for part in sorted(imports)
        for other in sorted(imports[part])
        if not any(other in below[between] for between in imports[part])
    ]


def _passages(arrow: tuple[str, str], levels: Mapping[str, int]) -> Row:
    """Return the nodes of ``arrow`` from top to bottom, one in each row that it touches."""
    start, end = arrow
    between = range(levels[start] - 1, levels[end], -1)
    return (start, *((start, end, level) for level in between), end)


def _rows(levels: Mapping[str, int], arrows: Sequence[Row]) -> list[Row]:
    """Return the nodes of each row, from top to bottom."""
    nodes = dict.fromkeys([*sorted(levels), *(node for arrow in arrows for node in arrow)])
    return [
        tuple(node for node in nodes if (levels[node] if isinstance(node, str) else node[2]) == row)
        for row in range(max(levels.values()), -1, -1)
    ]


def _untangled(rows: list[Row], arrows: Sequence[Row]) -> list[Row]:
    """Return ``rows`` in an order in which few arrows cross."""
    steps = [step for arrow in arrows for step in pairwise(arrow)]
    best, fewest = rows, _crossings(rows, steps)
    for sweep in range(SWEEPS):
        downwards = sweep % 2 == 0
        order = list(rows) if downwards else list(reversed(rows))
        for index in range(1, len(order)):
            order[index] = _by_neighbours(order[index], order[index - 1], steps)
        rows = order if downwards else list(reversed(order))
        crossings = _crossings(rows, steps)
        if crossings < fewest:
            best, fewest = rows, crossings
    return best


def _by_neighbours(row: Row, fixed: Row, steps: Sequence[tuple[Node, Node]]) -> Row:
    """Return ``row`` with each node near those of the ``fixed`` row that it is joined to."""
    places, own = _centres(fixed), _centres(row)
    both_ways = [*steps, *((end, start) for start, end in steps)]

    def place(node: Node) -> float:
        joined = [places[other] for one, other in both_ways if one == node and other in places]
        return sum(joined) / len(joined) if joined else own[node]

    return tuple(sorted(row, key=place))


def _crossings(rows: Sequence[Row], steps: Sequence[tuple[Node, Node]]) -> int:
    places = {node: place for row in rows for place, node in enumerate(row)}
    return sum(
        (places[a] - places[c]) * (places[b] - places[d]) < 0
        for row in rows
        for (a, b), (c, d) in combinations([step for step in steps if step[0] in row], 2)
    )


def _width(node: Node) -> int:
    return BOX_WIDTH if isinstance(node, str) else LANE_WIDTH


def _centres(row: Row) -> dict[Node, float]:
    """Return how far to the right of the picture's middle each node of ``row`` is."""
    left = -(sum(map(_width, row)) + COLUMN_GAP * (len(row) - 1)) / 2
    centres: dict[Node, float] = {}
    for node in row:
        centres[node] = left + _width(node) / 2
        left += _width(node) + COLUMN_GAP
    return centres


def _svg(package: str, rows: Sequence[Row], arrows: Sequence[Row]) -> str:
    centres = [_centres(row) for row in rows]
    half = max(abs(x) + _width(node) / 2 for row in centres for node, x in row.items()) + MARGIN
    places = {
        node: (half + x, MARGIN + index * (BOX_HEIGHT + ROW_GAP))
        for index, row in enumerate(centres)
        for node, x in row.items()
    }
    return PICTURE.format(
        package=escape(package),
        width=2 * half,
        height=len(rows) * (BOX_HEIGHT + ROW_GAP) - ROW_GAP + 2 * MARGIN,
        arrows="\n".join(_line([places[node] for node in arrow]) for arrow in arrows),
        boxes="\n".join(_box(node, *places[node]) for node in places if isinstance(node, str)),
    )


def _line(places: Sequence[tuple[float, float]]) -> str:
    """Return the path of an arrow from box to box, which runs straight down through a row."""
    path = ""
    for (x, top), (next_x, next_top) in pairwise(places):
        bottom = top + BOX_HEIGHT
        bend = (bottom + next_top) / 2
        path += f"{'L' if path else 'M'}{x:g} {bottom:g}"
        path += f"C{x:g} {bend:g} {next_x:g} {bend:g} {next_x:g} {next_top:g}"
    return f'<path d="{path}"/>'


def _box(part: str, x: float, y: float) -> str:
    name = escape(part.rpartition(".")[2])
    size = f'width="{BOX_WIDTH}" height="{BOX_HEIGHT}"'
    return (
        f'<rect x="{x - BOX_WIDTH / 2:g}" y="{y:g}" {size} rx="5"/>'
        f'<text x="{x:g}" y="{y + 20:g}">{name}</text>'
    )


if __name__ == "__main__":
    main(sys.argv[1:])
