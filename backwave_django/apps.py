"""The Django app."""

import sys

from django.apps import AppConfig
from django.utils.translation import gettext_lazy as _


class BackwaveConfig(AppConfig):
    """Background jobs, stored in the project's database."""

    name = "backwave_django"
    label = "backwave"
    verbose_name = _("Background jobs")
    default_auto_field = "django.db.models.BigAutoField"

    def import_models(self) -> None:
        """Import the models, and register ``backwave://`` with Celery.

        This happens here so that it precedes every app's ``ready``.
        """
        super().import_models()
        _register_url_with_celery()

    def ready(self) -> None:
        """Register the checks, set up Backwave, and import each app's job modules.

        Exceptions from such a module propagate, because a process that does not know its jobs must
        not start.
        """
        from backwave_django.wiring import set_up_backwave  # noqa: PLC0415 - imports models

        set_up_backwave(self)
        _register_url_with_celery()  # A job module may have been the first to import Celery.


def _register_url_with_celery() -> None:
    from backwave_django.conf.celery import is_celery_turned_on  # noqa: PLC0415 - as in ready

    # Without the setting, the URL only leads to an error that names the setting.
    if is_celery_turned_on() or "celery" in sys.modules:
        import backwave_django.celery_broker  # noqa: F401, PLC0415 - It imports Celery.
