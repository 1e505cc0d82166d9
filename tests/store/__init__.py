import pytest

pytestmark = pytest.mark.each_database
