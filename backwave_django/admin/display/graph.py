"""The diagram of a workflow of any size, with parents to the left of their children.

Each column holds up to ``MAX_ROWS`` boxes. In a column with more jobs, the jobs of one type and
state share a box, but the first failed jobs keep their own.

A *node* is one job of the workflow here.
"""

from collections import defaultdict
from collections.abc import Callable, Iterable, Mapping, Sequence
from graphlib import TopologicalSorter
from statistics import fmean
from typing import Final, NamedTuple
from uuid import UUID

from msgspec import Struct

from backwave_django import monitor
from backwave_django.admin.display.cells import STATE_ICONS
from backwave_django.core.celery_names import readable_job_name
from backwave_django.core.lifecycle.states import JobState
from backwave_django.core.lifecycle.workflows import FAILED_STATES
from backwave_django.monitor import GraphNode, WorkflowGraph
from backwave_django.monitor.formats import format_number

#: The maximum number of boxes in a column, and of columns in a diagram.
MAX_ROWS: Final = 12
MAX_COLUMNS: Final = 24
#: The maximum number of failures in a crowded column that get their own box.
MAX_UNCLUSTERED_FAILURES: Final = 3
MAX_LABEL_CHARS: Final = 24

ROW_HEIGHT: Final = 36
BOX_HEIGHT: Final = 26
COLUMN_GAP: Final = 20
#: The approximate width of a letter, and of the icon with the margins.
CHAR_WIDTH: Final = 6.6
BOX_PADDING_WIDTH: Final = 34
#: Where a box's text begins, from the box's top left corner to the text's baseline.
_TEXT_OFFSET_X: Final = 9
_TEXT_OFFSET_Y: Final = 17
#: The space to the left of the first column, and to the right of the last.
_SIDE_MARGIN: Final = 1.0


class NodeCluster(Struct, frozen=True):
    """The jobs that are drawn as one box in a workflow's diagram."""

    nodes: tuple[GraphNode, ...]

    @property
    def state(self) -> JobState:
        """The state that all jobs in the box have."""
        return self.nodes[0].state

    @property
    def label(self) -> str:
        """The text in the box: one job's name, or the job type and the number of jobs."""
        if len(self.nodes) == 1:
            name = self.nodes[0].name
            return name if len(name) <= MAX_LABEL_CHARS else f"{name[: MAX_LABEL_CHARS - 1]}…"
        name = readable_job_name(self.nodes[0].wire_name)
        number = f" \N{MULTIPLICATION SIGN} {format_number(len(self.nodes))}"
        max_name_chars = MAX_LABEL_CHARS - len(number)
        return (name if len(name) <= max_name_chars else f"{name[: max_name_chars - 1]}…") + number


class DiagramBox(Struct, frozen=True):
    """A labelled box in a diagram.

    Coordinates are strings, as templates would localize numbers.
    """

    x: str
    y: str
    width: str
    text_x: str
    text_y: str
    kind: str
    icon: str
    label: str
    title: str
    url: str


class Diagram(Struct, frozen=True):
    """A diagram of boxes and lines, which a template draws as SVG.

    Each line is an SVG path and a CSS class. ``texts`` are labels with their positions. ``cut`` is
    true if some jobs or attempts were left out. ``left_out`` counts the jobs that found no room in
    their columns.
    """

    width: str
    height: str
    boxes: tuple[DiagramBox, ...]
    lines: tuple[tuple[str, str], ...]
    texts: tuple[tuple[str, str, str], ...] = ()
    cut: bool = False
    left_out: int = 0


class _PlacedJob(NamedTuple):
    """Where a job's box is, and the job's state, from which its edges are drawn."""

    left: float
    right: float
    middle_y: float
    state: JobState


def draw_workflow_diagram(
    graph: WorkflowGraph, *, url: Callable[[NodeCluster], str], state: Callable[[str], str]
) -> Diagram:
    """Lay out a workflow's diagram.

    ``url`` gives a box's link, and ``state`` a state's label.
    """
    parents: dict[UUID, list[UUID]] = {node.id: [] for node in graph.nodes}
    for parent, child in graph.edges:
        parents[child].append(parent)
    depths = _compute_node_depths(parents)
    columns: defaultdict[int, list[GraphNode]] = defaultdict(list)
    for node in graph.nodes:
        columns[depths[node.id]].append(node)
    visible_columns = _select_visible_columns([columns[depth] for depth in sorted(columns)])
    clustered = _sort_by_parents([_cluster_nodes(column) for column in visible_columns], parents)
    rows = max((len(column) for column in clustered), default=0)
    boxes = []
    placed: dict[UUID, _PlacedJob] = {}
    x = _SIDE_MARGIN
    for column in clustered:
        width = max(len(cluster.label) for cluster in column) * CHAR_WIDTH + BOX_PADDING_WIDTH
        # Centre the column beside the tallest one, and each box in its row.
        top = (rows - len(column)) * ROW_HEIGHT / 2 + (ROW_HEIGHT - BOX_HEIGHT) / 2
        for number, cluster in enumerate(column):
            y = top + number * ROW_HEIGHT
            # A box may stand for thousands of jobs, so its tooltip names only the first few.
            names = ", ".join(node.name for node in cluster.nodes[:MAX_ROWS])
            title = f"{names}: {state(cluster.state)}"
            kind = cluster.state.replace("_", "-")
            labels = (STATE_ICONS[cluster.state], cluster.label, title)
            boxes.append(make_box((x, y, width), kind, labels, url=url(cluster)))
            for node in cluster.nodes:
                placed[node.id] = _PlacedJob(x, x + width, y + BOX_HEIGHT / 2, cluster.state)
        x += width + COLUMN_GAP
    # The graph is read only up to ``MAX_NODES`` jobs, so a workflow of that size may have more.
    may_have_unread_jobs = len(graph.nodes) == monitor.MAX_NODES
    return Diagram(
        width=f"{x - COLUMN_GAP + _SIDE_MARGIN:g}",
        height=f"{rows * ROW_HEIGHT:g}",
        boxes=tuple(boxes),
        lines=tuple(_build_edge_svg_paths(graph.edges, placed)),
        cut=len(visible_columns) < len(columns) or may_have_unread_jobs,
        left_out=sum(map(len, visible_columns)) - len(placed),
    )


def _compute_node_depths(parents: Mapping[UUID, Sequence[UUID]]) -> Mapping[UUID, int]:
    """Return the depth of each job: the length of the longest path from a root."""
    depths: dict[UUID, int] = {}
    for job_id in TopologicalSorter(parents).static_order():
        depths[job_id] = max((depths[parent] + 1 for parent in parents[job_id]), default=0)
    return depths


def _select_visible_columns(
    columns: Sequence[Sequence[GraphNode]],
) -> Sequence[Sequence[GraphNode]]:
    """Return the columns to draw.

    If there are too many, these are the columns around the first failed or unfinished job.
    """
    if len(columns) <= MAX_COLUMNS:
        return columns
    states = [{node.state for node in column} for column in columns]
    failed = (
        index
        for index, column_states in enumerate(states)
        if not column_states.isdisjoint(FAILED_STATES)
    )
    unfinished = (
        index for index, column_states in enumerate(states) if column_states - {JobState.SUCCEEDED}
    )
    # Centre on the first failure, or else on the first job that has not succeeded.
    middle = next(failed, next(unfinished, 0))
    start = min(max(middle - MAX_COLUMNS // 2, 0), len(columns) - MAX_COLUMNS)
    return columns[start : start + MAX_COLUMNS]


def _cluster_nodes(column: Sequence[GraphNode]) -> list[NodeCluster]:
    """Return at most ``MAX_ROWS`` boxes for a column's jobs.

    If even the shared boxes are too many, those with the fewest jobs are left out.
    """
    if len(column) <= MAX_ROWS:
        return [NodeCluster((node,)) for node in column]
    unclustered = [node for node in column if node.state in FAILED_STATES][
        :MAX_UNCLUSTERED_FAILURES
    ]
    clusters: defaultdict[tuple[str, JobState], list[GraphNode]] = defaultdict(list)
    for node in column:
        if node not in unclustered:
            clusters[node.wire_name, node.state].append(node)
    largest = sorted(clusters.values(), key=len, reverse=True)[: MAX_ROWS - len(unclustered)]
    return [NodeCluster((node,)) for node in unclustered] + [
        NodeCluster(tuple(cluster)) for cluster in largest
    ]


def _sort_by_parents(
    columns: Sequence[list[NodeCluster]], parents: Mapping[UUID, Sequence[UUID]]
) -> list[list[NodeCluster]]:
    """Sort the boxes in each column by the position of their parents, so that few lines cross."""
    # The vertical position of each job so far, in rows from the middle of its column.
    heights: dict[UUID, float] = {}
    ordered = []
    for column in columns:

        def parent_height(cluster: NodeCluster) -> float:
            parent_heights = [
                heights[parent]
                for node in cluster.nodes
                for parent in parents[node.id]
                if parent in heights
            ]
            return fmean(parent_heights) if parent_heights else 0.0

        ordered.append(sorted(column, key=parent_height))
        for index, cluster in enumerate(ordered[-1]):
            for node in cluster.nodes:
                heights[node.id] = index - len(column) / 2
    return ordered


def make_box(
    position: tuple[float, float, float], kind: str, labels: tuple[str, str, str], *, url: str = ""
) -> DiagramBox:
    """Return a box.

    ``position`` is its x, y and width, ``kind`` its CSS class, and ``labels`` its icon, label and
    title.
    """
    x, y, width = position
    icon, label, title = labels
    return DiagramBox(
        x=f"{x:g}",
        y=f"{y:g}",
        width=f"{width:g}",
        text_x=f"{x + _TEXT_OFFSET_X:g}",
        text_y=f"{y + _TEXT_OFFSET_Y:g}",
        kind=kind,
        icon=icon,
        label=label,
        title=title,
        url=url,
    )


def _build_edge_svg_paths(
    edges: Iterable[tuple[UUID, UUID]],
    placed: Mapping[UUID, _PlacedJob],
) -> Iterable[tuple[str, str]]:
    """Return the diagram's edges as pairs of an SVG path and a CSS class.

    An edge is ``open``, and drawn dashed, if its child is still waiting for its parents or was
    cancelled. An edge is left out if one of its jobs has no box.
    """
    # The edges between the jobs of two shared boxes all have the same path, which is drawn once.
    class_by_path: dict[str, str] = {}
    for parent, child in edges:
        if parent not in placed or child not in placed:
            continue
        from_x, from_y = placed[parent].right, placed[parent].middle_y
        to_x, to_y = placed[child].left, placed[child].middle_y
        middle = (from_x + to_x) / 2
        # This is a curve from the parent's right side to the child's left side.
        path = f"M{from_x:g} {from_y:g}C{middle:g} {from_y:g} {middle:g} {to_y:g} {to_x:g} {to_y:g}"
        is_open = placed[child].state in {"awaiting", "cancelled"}
        class_by_path[path] = "open" if is_open else "done"
    return class_by_path.items()
