"""Alerts, metrics and checks of the whole system. Start with ``alerts``."""
