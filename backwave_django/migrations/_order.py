"""The place of our migrations among those of the project.

Django applies unrelated apps in the order of their labels, and has no setting for it. An old data
migration cannot depend on ours either: databases that have applied it would become inconsistent.
"""

from django.db.migrations.graph import MigrationGraph
from django.db.models.signals import post_migrate

_by_label = MigrationGraph.leaf_nodes


def put_first() -> None:
    """Let the running ``migrate`` begin with our migrations, and those that they depend on."""
    MigrationGraph.leaf_nodes = _ours_first
    post_migrate.connect(_restore)


def _ours_first(graph: MigrationGraph, app: str | None = None) -> list[tuple[str, str]]:
    return sorted(_by_label(graph, app), key=lambda leaf: leaf[0] != "backwave")


def _restore(**_: object) -> None:
    MigrationGraph.leaf_nodes = _by_label
    post_migrate.disconnect(_restore)
