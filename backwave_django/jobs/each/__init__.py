"""Schedules that follow the rows of a queryset. Start with ``declaration``."""
