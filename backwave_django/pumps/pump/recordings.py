"""Saves a halted pump's last events and decisions in a file, for a bug report."""

import gzip
import json
from pathlib import Path
from tempfile import TemporaryDirectory
from zlib import crc32

from backwave_django.core.driver.recorder import FlightRecorder, strip_row_values_from_error
from backwave_django.logs import SafeLogger

logger = SafeLogger("backwave.pump")


def save_recording(recorder: FlightRecorder, *, pump: str, problem: str, version: str) -> None:
    """Write the recording to a private file, and log its path. Raises nothing."""
    problem = strip_row_values_from_error(problem)
    # The same problem replaces its file, so that a pump that halts for days fills no disk.
    name = f"backwave-halt-{crc32(ascii((pump, problem)).encode()):08x}.json.gz"
    try:
        content = json.dumps({"version": version, "problem": problem, **recorder.recording()})
        # Written apart and then moved, because others can guess the name and put a link there.
        with TemporaryDirectory() as private_dir:
            draft = Path(private_dir, name)
            draft.touch(mode=0o600)
            draft.write_bytes(gzip.compress(content.encode()))
            # This moves the file up, into the system's directory for temporary files.
            path = draft.replace(draft.parent.with_name(name))
    except Exception as error:
        logger.warning("%s: could not save its last decisions: %r", pump, error)
    else:
        logger.warning("%s: saved its last decisions for a bug report in %s", pump, path)
