"""Lets a pump find the Celery app of the contestant ``celery-on-backwave``."""

from importlib import import_module

from django.conf import settings

if hasattr(settings, "CELERY_BROKER_URL"):
    import_module("testproject.bench.contestants.celery")
