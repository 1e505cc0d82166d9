"""Loggers that never raise."""

from __future__ import annotations

import logging
import traceback
from contextlib import suppress
from typing import Any


class SafeLogger(logging.LoggerAdapter[logging.Logger]):
    """Logs to the logger ``name``, whatever the project's filters and handlers raise.

    Filters often expect a request. Their exception must not end a worker or halt a pump. The first
    one is printed, so that the missing lines can be explained.
    """

    def __init__(self, name: str) -> None:
        super().__init__(logging.getLogger(name))
        self._has_failed = False

    def log(self, level: int, msg: object, *args: object, **kwargs: Any) -> None:
        """Log a line as ``Logger.log`` does."""
        try:
            self.logger.log(level, msg, *args, stacklevel=2, **kwargs)
        except Exception:
            if not self._has_failed:
                self._has_failed = True
                with suppress(Exception):  # the standard error stream may be closed
                    traceback.print_exc()
