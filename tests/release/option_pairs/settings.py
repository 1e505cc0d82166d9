"""The settings of the processes that a pump starts for ``own_process``."""

from testproject.settings import *  # noqa: F403
from testproject.settings import INSTALLED_APPS

INSTALLED_APPS = [*INSTALLED_APPS, "tests.release.option_pairs"]
