"""``runpumps --health-file``."""

from pathlib import Path

from backwave_django.logs import SafeLogger

logger = SafeLogger("backwave.pump")


class HealthFile:
    """A file whose age says how long ago all pumps of this process were well."""

    def __init__(self, path: Path) -> None:
        self._path = path
        self._has_failed = False

    def touch(self) -> None:
        """Renew the file. If that fails, log it once."""
        try:
            self._path.touch()
        except OSError as error:
            if not self._has_failed:
                logger.warning("could not write the health file: %s", error)
            self._has_failed = True
