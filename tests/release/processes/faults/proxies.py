"""A TCP proxy between pumps and their database, which can drop a chosen response."""

import socket
import threading
from contextlib import suppress
from urllib.parse import urlsplit, urlunsplit

#: The last message of a PostgreSQL response outside a transaction. Everything before it is
#: committed.
POSTGRES_IDLE_MESSAGE = b"Z\x00\x00\x00\x05I"
#: How a client asks MySQL to commit.
MYSQL_COMMIT_PACKET = b"\x03COMMIT"
_CHUNK = 1 << 16


class DatabaseProxy:
    """Forwards connections to a database server, for the duration of a ``with`` block.

    ``drop_response_to`` waits until a marker has passed in either direction. It then drops the
    response that ends that transaction, and closes the connection. ``hang`` silently stops all
    traffic. ``delay_seconds`` holds up each response.
    """

    def __init__(self, url: str) -> None:
        self._parts = urlsplit(url)
        self._listener = socket.create_server(("127.0.0.1", 0))
        self._sockets: set[socket.socket] = set()
        self._marker: bytes | None = None
        self._flowing = threading.Event()
        self._flowing.set()
        self.response_dropped = threading.Event()
        self.delay_seconds = 0.0
        #: How long each new connection takes before anything passes.
        self.connect_seconds = 0.0
        #: Whether the chosen response still arrives, just before its connection closes.
        self.delivers_last_response = False
        #: Whether new connections are left without a response, while the others go on working.
        self.ignores_new_clients = False
        self.has_ignored_client = threading.Event()

    @property
    def url(self) -> str:
        """The ``DATABASE_URL`` of the same database through this proxy."""
        port = self._listener.getsockname()[1]
        user = self._parts.netloc.rpartition("@")[0]
        return urlunsplit(self._parts._replace(netloc=f"{user}@127.0.0.1:{port}"))

    def drop_response_to(self, marker: str) -> None:
        """Drop the next response that involves ``marker``, and then set ``response_dropped``."""
        self.response_dropped.clear()
        self._marker = marker.encode()

    def hang(self) -> None:
        """Let nothing through."""
        self._flowing.clear()

    def resume(self) -> None:
        """Let all traffic through again, including what was held up."""
        self._flowing.set()

    def __enter__(self) -> DatabaseProxy:
        threading.Thread(target=self._accept, daemon=True).start()
        return self

    def __exit__(self, *_: object) -> None:
        self._close_socket(self._listener)
        self._flowing.set()
        for connection in tuple(self._sockets):
            self._close_socket(connection)

    def _accept(self) -> None:
        while True:
            try:
                client, _ = self._listener.accept()
                if self.ignores_new_clients:
                    self._sockets.add(client)
                    self.has_ignored_client.set()
                    continue
                server = socket.create_connection((self._parts.hostname, self._parts.port or 5432))
            except OSError:
                return
            self._sockets |= {client, server}
            marked, commits = threading.Event(), threading.Event()
            for source, target, answers in ((client, server, False), (server, client, True)):
                threading.Thread(
                    target=self._forward,
                    args=(source, target),
                    kwargs={"answers": answers, "marked": marked, "commits": commits},
                    daemon=True,
                ).start()

    def _forward(
        self,
        source: socket.socket,
        target: socket.socket,
        *,
        answers: bool,
        marked: threading.Event,
        commits: threading.Event,
    ) -> None:
        threading.Event().wait(self.connect_seconds)
        with suppress(OSError):
            while data := source.recv(_CHUNK):
                self._flowing.wait()
                threading.Event().wait(self.delay_seconds if answers else 0)
                marker = self._marker
                if marker is not None and marker in data:
                    self._marker = None
                    marked.set()
                if not answers and marked.is_set() and MYSQL_COMMIT_PACKET in data:
                    commits.set()
                if (
                    answers
                    and marked.is_set()
                    and (commits.is_set() or data.endswith(POSTGRES_IDLE_MESSAGE))
                ):
                    if self.delivers_last_response:
                        target.sendall(data)
                    self.response_dropped.set()
                    break
                target.sendall(data)
        self._close_socket(source)
        self._close_socket(target)

    def _close_socket(self, connection: socket.socket) -> None:
        self._sockets.discard(connection)
        with suppress(OSError):
            connection.shutdown(socket.SHUT_RDWR)
        connection.close()
