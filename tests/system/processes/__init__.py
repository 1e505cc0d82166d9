"""Tests with real ``runpumps`` processes."""

import pytest

pytestmark = pytest.mark.cost("slow")
