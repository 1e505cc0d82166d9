"""A distant database: ``python -m testproject.bench.delay PORT MILLISECONDS``.

It prints a port, and passes its connections on to ``PORT`` on this machine. Each answer comes so
much later. It ends when its input does.
"""

import asyncio
import sys
import threading
from contextlib import suppress


class DelayProxy:
    """Delays each response of the server at ``target``, and counts the round trips."""

    def __init__(self, target: int, *, delay_seconds: float) -> None:
        self._target, self._delay = target, delay_seconds
        self._loop = asyncio.new_event_loop()
        server = self._loop.run_until_complete(asyncio.start_server(self._serve, "127.0.0.1", 0))
        self.port: int = server.sockets[0].getsockname()[1]
        self.round_trips = 0
        threading.Thread(target=self._loop.run_forever, daemon=True).start()

    async def _serve(self, requests: asyncio.StreamReader, client: asyncio.StreamWriter) -> None:
        responses, server = await asyncio.open_connection("127.0.0.1", self._target)
        last_receiver = client

        def send(receiver: asyncio.StreamWriter, data: bytes) -> None:
            nonlocal last_receiver
            self.round_trips += receiver is server and last_receiver is client
            last_receiver = receiver
            receiver.write(data)

        async def pipe(
            reader: asyncio.StreamReader, to: asyncio.StreamWriter, delay: float
        ) -> None:
            with suppress(OSError):
                while data := await reader.read(1 << 16):
                    if delay:
                        self._loop.call_later(delay, send, to, data)
                    else:
                        send(to, data)
            self._loop.call_later(delay, to.close)

        await asyncio.gather(pipe(requests, server, 0), pipe(responses, client, self._delay))


if __name__ == "__main__":
    proxy = DelayProxy(int(sys.argv[1]), delay_seconds=float(sys.argv[2]) / 1000)
    sys.stdout.write(f"{proxy.port}\n")
    sys.stdout.flush()
    sys.stdin.read()
