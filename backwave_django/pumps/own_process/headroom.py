"""How much more memory the container allows, according to its control groups (version 2)."""

from collections.abc import Iterator
from contextlib import suppress
from pathlib import Path, PurePosixPath


def read_memory_headroom(root: Path = Path("/")) -> int | None:
    """Return the bytes that are left under the tightest memory limit, or ``None`` without one."""
    return min(_iter_headrooms(root), default=None)


def _iter_headrooms(root: Path) -> Iterator[int]:
    own_group = PurePosixPath()
    with suppress(OSError):
        # The line "0::/path" names this process's control group.
        own_group /= (root / "proc/self/cgroup").read_text().partition("0::/")[2].strip()
    for group in (own_group, *own_group.parents):
        folder = root / "sys/fs/cgroup" / group
        with suppress(OSError, ValueError):  # Without a limit, the file says "max".
            limit = int((folder / "memory.max").read_text())
            used = int((folder / "memory.current").read_text())
            stats = dict(map(str.split, (folder / "memory.stat").read_text().splitlines()))
            # The kernel drops cached files and directory entries before it kills anything.
            caches = ("active_file", "inactive_file", "slab_reclaimable")
            yield limit - used + sum(int(stats.get(name, 0)) for name in caches)
