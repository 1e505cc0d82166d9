"""Asking a worker's probes."""

import urllib.request
from urllib.error import HTTPError


def answer(port, path):
    """Return the status and the text of a path."""
    try:
        with urllib.request.urlopen(f"http://127.0.0.1:{port}{path}", timeout=30) as found:
            return found.status, found.read().decode()
    except HTTPError as error:
        with error:
            return error.code, error.read().decode()
