"""The deprecated option ``runpumps --health-file``."""

from pathlib import Path

from backwave_django.logs import SafeLogger

logger = SafeLogger("backwave.pump")


class HealthFile:
    """A file that is touched while all pumps of this process are healthy."""

    def __init__(self, path: Path) -> None:
        self._path = path
        self._has_failed = False

    def touch(self) -> None:
        """Update the file's modification time. Log only the first failure."""
        try:
            self._path.touch()
        except OSError as error:
            if not self._has_failed:
                logger.warning("could not write the health file: %s", error)
            self._has_failed = True
