"""What Linux says about a process or a thread in its ``stat`` file; see proc(5)."""

from pathlib import Path
from typing import NamedTuple


class ProcessStat(NamedTuple):
    """Some fields of a ``stat`` file. ``state`` is a letter, such as ``Z`` for a zombie."""

    name: str
    state: str
    parent: int
    flags: int


def read_process_stat(folder: Path) -> ProcessStat:
    """Read the file in a folder of ``/proc``. Raises ``OSError`` if its process has ended."""
    # The name is in parentheses. It may contain any byte, and the kernel may cut it inside a
    # character.
    start, _, rest = (folder / "stat").read_bytes().decode(errors="replace").rpartition(")")
    state, parent, _group, _session, _terminal, _terminal_group, flags, *_more = rest.split()
    return ProcessStat(start.partition("(")[2], state, int(parent), int(flags))
