"""The journal tolerates a write that a kill has cut short, and no other damage."""

import json
import mmap
import os

import pytest

from tests.release.torture.journal import Journal


def write_with_cut(path, *, at):
    journal = Journal(path)
    journal.write("first")
    journal.write("cut", text="x" * mmap.PAGESIZE)
    os.truncate(path, at)
    journal.write("last")
    return journal


def test_a_line_that_ends_at_a_page_boundary_is_left_out(tmp_path):
    entries = write_with_cut(tmp_path / "journal", at=mmap.PAGESIZE).read()
    assert [entry.kind for entry in entries] == ["first", "last"]


def test_a_line_that_ends_anywhere_else_is_an_error(tmp_path):
    with pytest.raises(json.JSONDecodeError):
        write_with_cut(tmp_path / "journal", at=200).read()
