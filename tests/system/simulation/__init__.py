"""A deterministic simulation of a cluster: real drivers, the reference store, injected faults."""

import pytest

pytestmark = pytest.mark.cost("slow")
