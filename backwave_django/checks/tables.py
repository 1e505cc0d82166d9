"""Which tables the database checks look at."""

from django.apps import apps


def get_backwave_table_names() -> set[str]:
    """Return the names of the tables of Backwave's models."""
    return {model._meta.db_table for model in apps.get_app_config("backwave").get_models()}  # noqa: SLF001 - the documented way to a table's name
