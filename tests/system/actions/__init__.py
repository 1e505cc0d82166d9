import pytest

pytestmark = pytest.mark.cost("slow")
