"""The check of a Celery app that uses Backwave as its broker."""

import sys

from django.core import checks

from backwave_django import conf
from backwave_django.checks.settings import CheckMessages, register_config_check
from backwave_django.core.errors import ConfigurationError
from backwave_django.jobs.declare.registry import registry


@register_config_check
def check_celery_broker_settings(_config: conf.Config) -> CheckMessages:
    """Report settings and features of a Celery app that ``backwave://`` does not support."""
    if registry.source is not None:  # Celery uses Backwave as its broker.
        from backwave_django.celery_broker.checks import check_celery_apps  # noqa: PLC0415

        yield from check_celery_apps()
    elif "celery" in sys.modules:
        from backwave_django.celery_broker.apps import require_setting_for_apps  # noqa: PLC0415

        try:
            require_setting_for_apps()
        except ConfigurationError as error:
            yield checks.Error(error.problem, hint=error.hint, id="backwave.E114")
