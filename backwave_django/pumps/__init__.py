"""Runs jobs: the threads, processes and connections around a driver. Start with ``pump.pump``."""
