import pytest
from cryptography.fernet import Fernet

from backwave_django.jobs.schedules import schedules


@pytest.fixture(autouse=True)
def _keys_and_no_schedules(monkeypatch, settings):
    settings.BACKWAVE = {**settings.BACKWAVE, "SECRET_KEYS": [Fernet.generate_key().decode()]}
    monkeypatch.setattr(schedules, "_declared", [])
