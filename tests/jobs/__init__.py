"""Tests of what a job author touches."""

import pytest

pytestmark = pytest.mark.any_database
