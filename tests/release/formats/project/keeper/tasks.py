"""Lets pumps find the jobs that need a later release than the first."""

from importlib import import_module

from django.conf import settings

if settings.HAS_FEATURES:
    import_module("keeper.features")
if settings.HAS_STEPS:
    import_module("keeper.steps")
if settings.HAS_TYPED_VALUES:
    import_module("keeper.typed")
if settings.HAS_MAX_AGE:
    import_module("keeper.outage")
if settings.HAS_FAILING_GATHERS:
    import_module("keeper.parts")
if settings.HAS_OWNERS:
    import_module("keeper.stopped")
if settings.HAS_BATCHES:
    import_module("keeper.batches")
if settings.HAS_ROW_SCHEDULES:
    import_module("keeper.rows")
