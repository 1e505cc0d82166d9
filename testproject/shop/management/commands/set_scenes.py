"""``set_scenes``: give the demo's admin an outage, a workflow, an approval and more."""

from typing import Any

from django.core.management.base import BaseCommand

from testproject.shop import scenes
from testproject.shop.children import interrupt_on_signals


class Command(BaseCommand):
    """Set each scene of ``scenes``."""

    help = "Stage an outage, a workflow, a timeout and the other scenes. Needs a running pump."

    def handle(self, *_args: Any, **_options: Any) -> None:
        """Set the scenes. The outage is first, because its orders bring the customers."""
        interrupt_on_signals()  # Otherwise, a SIGTERM would leave the gateway down.
        scenes.suffer_outage()
        scenes.lose_carrier()
        scenes.hang()
        scenes.await_approval()
        scenes.reject_line()
        scenes.schedule_export()
        scenes.reach_limit()
