"""Stress tests: real processes on a real database are killed, then the results are audited."""

import pytest

pytestmark = pytest.mark.cost("slow")
