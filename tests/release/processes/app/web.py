"""The app's WSGI and ASGI applications, whose processes also run pumps."""

import asyncio
import threading

from django.core.asgi import get_asgi_application
from django.core.wsgi import get_wsgi_application

from backwave_django.web import with_pumps

wsgi = with_pumps(get_wsgi_application(), groups=("field",))
asgi = with_pumps(get_asgi_application(), groups=("field",))


def _stream_wsgi(environ, start_response):
    start_response("200 OK", [])
    yield b"begun"
    threading.Event().wait(600)


async def _stream_asgi(scope, receive, send):
    if scope["type"] == "http":
        await send({"type": "http.response.start", "status": 200})
        await send({"type": "http.response.body", "body": b"begun", "more_body": True})
        await asyncio.Event().wait()


# Their responses outlast any test.
endless_wsgi = with_pumps(_stream_wsgi, groups=("field",))
endless_asgi = with_pumps(_stream_asgi, groups=("field",))
