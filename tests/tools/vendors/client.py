"""How the benchmark's jobs and alerts reach the vendor."""

import os
import time
from http import HTTPStatus
from typing import Any

import requests

import backwave_django as backwave


class Down(Exception):
    """The vendor has an outage, and asks for a pause of ``seconds``."""

    def __init__(self, seconds: int) -> None:
        self.seconds = seconds


def call(path: str, **body: Any) -> None:
    """Send a request, with the time at which it has left."""
    url = f"{os.environ['SERVER']}/{path}"
    response = requests.post(url, json={"sent_at": time.perf_counter(), **body}, timeout=60)
    if response.status_code == HTTPStatus.SERVICE_UNAVAILABLE:
        raise Down(int(response.headers["Retry-After"]))


def notify(alerts: list[backwave.Alert], resolved: list[backwave.Alert]) -> None:
    for alert in alerts:
        call("alert", code=alert.code)
    for alert in resolved:
        call("all-clear", code=alert.code)
