"""Tells the code of libraries from the code of the project."""

import os
import sysconfig
from typing import Final

_STANDARD_LIBRARY: Final = sysconfig.get_path("stdlib") + os.sep


def is_library_file(path: str) -> bool:
    """Return whether a file belongs to the standard library or to an installed package.

    A project can be installed too, so callers exempt the packages that they know to be its own.
    """
    return "site-packages" in path or "dist-packages" in path or path.startswith(_STANDARD_LIBRARY)


def get_top_level_package(module: object) -> str:
    """Return the top-level package of a dotted name.

    The name can be that of a module or a logger, for example.
    """
    return str(module).partition(".")[0]
