"""The shop's settings, with the tested pool type."""

from testproject.settings import *  # noqa: F403 - a settings module
from testproject.settings import BACKWAVE
from tests.support.pool_types import apply_pool_type

apply_pool_type(BACKWAVE)
