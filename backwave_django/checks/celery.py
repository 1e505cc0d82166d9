"""The check of a Celery app that uses Backwave as its broker."""

from backwave_django import conf
from backwave_django.checks.settings import CheckMessages, register_config_check
from backwave_django.jobs.declare.registry import registry


@register_config_check
def check_celery_broker_settings(_config: conf.Config) -> CheckMessages:
    """Report settings and features of a Celery app that ``backwave://`` does not support."""
    if registry.source is not None:  # Celery uses Backwave as its broker.
        from backwave_django.celery_broker.checks import check_celery_apps  # noqa: PLC0415

        yield from check_celery_apps()
