"""Helpers that the tests of many folders share."""
