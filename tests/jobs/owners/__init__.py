"""Tests of owners, as a project meets them."""
