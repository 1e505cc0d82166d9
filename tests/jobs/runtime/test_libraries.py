"""Which files count as those of libraries."""

import json
import sysconfig

import pytest

from backwave_django.jobs.runtime.libraries import is_library_file


@pytest.mark.parametrize(
    "path",
    [
        json.__file__,
        pytest.__file__,
        "/home/ann/.local/lib/python3.11/site-packages/httpx/_client.py",
        "/usr/lib/python3/dist-packages/requests/api.py",
    ],
    ids=["standard library", "environment", "user", "debian"],
)
def test_installed_code_is_a_library(path):
    assert is_library_file(path)


def test_code_of_the_project_is_not_a_library():
    assert not is_library_file("/srv/shop/orders/jobs.py")
    assert not is_library_file(f"{sysconfig.get_path('stdlib')}-shop/jobs.py")
