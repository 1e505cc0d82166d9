import pytest

pytestmark = pytest.mark.ci
