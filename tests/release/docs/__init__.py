"""Tests of what the documentation tells readers to do."""
