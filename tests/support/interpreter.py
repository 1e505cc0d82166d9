"""Facts about the Python that runs the tests."""

import sys

HAS_GIL = getattr(sys, "_is_gil_enabled", lambda: True)()
