"""Tests of mail through jobs."""
