"""A real browser for tests: Debian's chromium, spoken to over two pipes, without any library."""

import base64
import json
import os
import signal
from collections.abc import Iterator, Mapping, Sequence
from contextlib import contextmanager
from importlib.resources import files
from pathlib import Path
from typing import Any, Self

from tests.support.waiting import until

_FLAGS = (
    "--headless=new",
    "--disable-gpu",
    "--disable-dev-shm-usage",
    "--hide-scrollbars",
    "--remote-debugging-pipe",
    "--no-first-run",
    # Chromium refuses to start its sandbox as root.
    *(["--no-sandbox"] if os.geteuid() == 0 else []),
)
_LOOK = """
axe.run(%s, {resultTypes: ["violations"]}).then(found => found.violations.flatMap(
  rule => rule.nodes.map(node => `${rule.id}: ${node.html}`)))
"""
_SMALL = """{
const targets = [...document.querySelectorAll("#content :is(a, button, input, select, summary)")]
  .filter(each => each.checkVisibility() && each.closest("[class*=bw-]"))
  .map(each => [each, each.getBoundingClientRect()]);
const middle = box => [box.x + box.width / 2, box.y + box.height / 2];
const near = (a, b) => Math.hypot(...middle(a).map((at, axis) => at - middle(b)[axis])) < 24;
targets.filter(([one, box]) => Math.min(box.width, box.height) < 24
  && targets.some(([other, there]) => other !== one && near(box, there))
).map(([one]) => one.outerHTML)
}"""


class Browser:
    """One page. ``complaints`` are errors of scripts, and what a security policy refused."""

    def __init__(self, commands: int, answers: int) -> None:
        self._commands = commands
        self._answers = answers
        self._unread = b""
        self._number = 0
        self._loaded = False
        self._session: dict[str, str] = {}
        self.complaints: list[str] = []

    def attach(self) -> Self:
        """Open the page."""
        target = self.call("Target.createTarget", url="about:blank")["targetId"]
        found = self.call("Target.attachToTarget", targetId=target, flatten=True)
        self._session = {"sessionId": found["sessionId"]}
        for domain in ("Page", "Runtime", "Log", "Network"):
            self.call(f"{domain}.enable")
        return self

    def call(self, method: str, **params: Any) -> Any:
        """Send a command of the DevTools protocol and return its result."""
        self._number += 1
        message = {"id": self._number, "method": method, "params": params, **self._session}
        os.write(self._commands, json.dumps(message).encode() + b"\0")
        while (answer := self._read()).get("id") != self._number:
            pass
        assert "error" not in answer, answer
        return answer["result"]

    def log_in(self, cookies: Mapping[str, Any], url: str) -> None:
        """Take over the cookies of Django's test client."""
        for name, morsel in cookies.items():
            self.call("Network.setCookie", name=name, value=morsel.value, url=url)

    def show(self, width: int, *, scheme: str = "light") -> None:
        """Choose how wide the window is, and what the person prefers: ``light`` or ``dark``."""
        size = {"width": width, "height": 900, "deviceScaleFactor": 1, "mobile": False}
        self.call("Emulation.setDeviceMetricsOverride", **size)
        features = [{"name": "prefers-color-scheme", "value": scheme}]
        self.call("Emulation.setEmulatedMedia", features=features)

    def open(self, url: str) -> None:
        """Open an address and wait until the page is there."""
        self.call("Page.navigate", url=url)
        while self._read().get("method") != "Page.loadEventFired":
            pass

    def follow(self, selector: str) -> None:
        """Click a link or a button, and wait until the next page is there."""
        self._loaded = False
        self.run(f"document.querySelector({json.dumps(selector)}).click()")
        while not self._loaded:
            self._read()

    def run(self, script: str) -> Any:
        """Return the value of an expression in the page."""
        how = {"returnByValue": True, "awaitPromise": True}
        result = self.call("Runtime.evaluate", expression=script, **how)
        assert "exceptionDetails" not in result, result
        return result["result"].get("value")

    def barriers(self, within: str = "html") -> list[str]:
        """Return what keeps people out of the page, as far as axe can tell."""
        if self.run("typeof axe") == "undefined":
            self.run(f"{(files('axe_core_python') / 'axe.min.js').read_text()}; null")
        found: list[str] = self.run(_LOOK % json.dumps(within))
        return found

    def small_targets(self) -> list[str]:
        """Return targets below 24 px that are also closer than that to another (WCAG 2.5.8)."""
        found: list[str] = self.run(_SMALL)
        return found

    def wait_for(self, script: str) -> None:
        """Wait until an expression is true, in this page or in one that follows."""
        ready = f"document.readyState === 'complete' && Boolean({script})"
        until(lambda: self.run(ready), seconds=60, what=script)

    def tab_to(self, label: str) -> None:
        """Press Tab until something with this label has the focus."""
        here = "document.activeElement.value || document.activeElement.textContent"
        for _ in range(100):
            self.press("Tab")
            if self.run(here) == label:
                return
        raise AssertionError(f"the keyboard does not get to {label}")

    def press(self, key: str) -> None:
        """Press ``Tab`` or ``Enter``."""
        code = {"Tab": 9, "Enter": 13}[key]
        event = {"key": key, "code": key, "windowsVirtualKeyCode": code, "text": chr(code)}
        self.call("Input.dispatchKeyEvent", type="keyDown", **event)
        self.call("Input.dispatchKeyEvent", type="keyUp", key=key, windowsVirtualKeyCode=code)

    def picture(self, path: Path, *, tall: int = 4_000) -> None:
        """Save the page as a picture, from its top down to so many pixels."""
        size = self.call("Page.getLayoutMetrics")["cssContentSize"]
        clip = {
            "x": 0,
            "y": 0,
            "width": size["width"],
            "height": min(size["height"], tall),
            "scale": 1,
        }
        found = self.call("Page.captureScreenshot", captureBeyondViewport=True, clip=clip)
        path.write_bytes(base64.b64decode(found["data"]))

    def _read(self) -> dict[str, Any]:
        while b"\0" not in self._unread:
            read = os.read(self._answers, 1 << 20)
            assert read, "the browser ended"
            self._unread += read
        line, self._unread = self._unread.split(b"\0", 1)
        message: dict[str, Any] = json.loads(line)
        self._loaded |= message.get("method") == "Page.loadEventFired"
        if message.get("method") == "Runtime.exceptionThrown":
            self.complaints.append(str(message["params"]["exceptionDetails"]))
        entry = message.get("params", {}).get("entry", {})
        about_icon = str(entry.get("url")).endswith("/favicon.ico")  # which browsers always want
        if entry.get("level") in {"warning", "error"} and not about_icon:
            self.complaints.append(f"{entry['text']} {entry.get('url', '')}")
        return message


@contextmanager
def browser(program: str, home: Path, flags: Sequence[str] = ()) -> Iterator[Browser]:
    """Start a browser with an empty profile in ``home``, and end it afterwards."""
    to_read, commands = os.pipe()
    answers, to_write = os.pipe()
    spare = [os.dup(to_read), os.dup(to_write)]  # 3 and 4 may be among the pipes' own numbers
    pid = os.posix_spawn(
        program,
        [program, *_FLAGS, f"--user-data-dir={home / 'profile'}", *flags, "about:blank"],
        {**os.environ, "HOME": str(home)},
        file_actions=[
            (os.POSIX_SPAWN_OPEN, 2, os.devnull, os.O_WRONLY, 0),
            (os.POSIX_SPAWN_DUP2, spare[0], 3),
            (os.POSIX_SPAWN_DUP2, spare[1], 4),
        ],
        setpgroup=0,
    )
    for end in (to_read, to_write, *spare):
        os.close(end)
    try:
        yield Browser(commands, answers).attach()
    finally:
        os.killpg(pid, signal.SIGKILL)
        os.waitpid(pid, 0)
        os.close(commands)
        os.close(answers)
