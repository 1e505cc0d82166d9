"""Skewed clocks, using libfaketime."""

from pathlib import Path

#: Where distributions install the library. The thread-safe one comes first.
_LIBRARIES = ("lib*/**/faketime/libfaketimeMT.so.1", "lib*/**/faketime/libfaketime.so.1")


class SkewedClock:
    """The wall clock of some processes, shifted by the offset last passed to ``set``.

    Their monotonic clocks stay correct, so timeouts still expire on time.
    """

    def __init__(self, directory: Path) -> None:
        self._file = directory / "clock"
        self._library = _find_libfaketime()
        self.set("+0")

    @property
    def environ(self) -> dict[str, str]:
        """The environment variables that give a process this clock."""
        return {
            "LD_PRELOAD": self._library,
            "FAKETIME_TIMESTAMP_FILE": str(self._file),
            "FAKETIME_NO_CACHE": "1",
            "FAKETIME_DONT_FAKE_MONOTONIC": "1",
        }

    def set(self, offset: str) -> None:
        """Set the clock: ``+10m`` is ten minutes fast, ``-10m`` ten minutes slow."""
        self._file.write_text(f"{offset}\n")


def _find_libfaketime() -> str:
    paths = [path for pattern in _LIBRARIES for path in Path("/usr").glob(pattern)]
    assert paths, "the program faketime comes with a library"
    return str(paths[0])
