"""Finding a port for a web server, and waiting for it."""

import socket
import urllib.error
import urllib.request


def free_port() -> int:
    with socket.socket() as found:
        found.bind(("127.0.0.1", 0))
        port: int = found.getsockname()[1]
        return port


def answers(port: int) -> bool:
    """Whether the site answers, be it that it has no such page."""
    try:
        urllib.request.urlopen(f"http://127.0.0.1:{port}/nothing", timeout=5).close()
    except urllib.error.HTTPError as error:
        error.close()
    except OSError:
        return False
    return True
