"""Limits that several processes share. This package is also the app that declares the jobs."""
