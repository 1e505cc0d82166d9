"""Messages of a real broker become jobs."""

import pytest

pytestmark = pytest.mark.cost("long")
