"""A minimal driver for headless Chromium, which speaks the DevTools protocol over two pipes."""

import base64
import json
import os
import signal
from collections.abc import Iterator, Mapping, Sequence
from contextlib import contextmanager
from importlib.resources import files
from pathlib import Path
from typing import Any, Self

from tests.support.network_changes import stable_network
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
_AXE_SCRIPT = """
axe.run(%s, {resultTypes: ["violations"]}).then(found => found.violations.flatMap(
  rule => rule.nodes.map(node => `${rule.id}: ${node.html}`)))
"""
_SMALL_TARGETS_SCRIPT = """{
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
    """One browser tab.

    ``console_errors`` collects script errors and violations of the content security policy.
    """

    def __init__(self, commands: int, responses: int) -> None:
        self._commands = commands
        self._responses = responses
        self._unread = b""
        self._number = 0
        self._loaded = False
        self._session: dict[str, str] = {}
        self.console_errors: list[str] = []

    def attach(self) -> Self:
        """Open a blank tab, and subscribe to its events."""
        target = self.call("Target.createTarget", url="about:blank")["targetId"]
        attachment = self.call("Target.attachToTarget", targetId=target, flatten=True)
        self._session = {"sessionId": attachment["sessionId"]}
        for domain in ("Page", "Runtime", "Log", "Network"):
            self.call(f"{domain}.enable")
        return self

    def call(self, method: str, **params: Any) -> Any:
        """Send a command of the DevTools protocol and return its result."""
        self._number += 1
        message = {"id": self._number, "method": method, "params": params, **self._session}
        os.write(self._commands, json.dumps(message).encode() + b"\0")
        while (response := self._read_message()).get("id") != self._number:
            pass
        assert "error" not in response, response
        return response["result"]

    def log_in(self, cookies: Mapping[str, Any], url: str) -> None:
        """Copy the cookies of Django's test client to the browser."""
        for name, morsel in cookies.items():
            self.call("Network.setCookie", name=name, value=morsel.value, url=url)

    def set_viewport(self, width: int, *, scheme: str = "light") -> None:
        """Set the window's width, and the preferred colour scheme: ``light`` or ``dark``."""
        size = {"width": width, "height": 900, "deviceScaleFactor": 1, "mobile": False}
        self.call("Emulation.setDeviceMetricsOverride", **size)
        features = [{"name": "prefers-color-scheme", "value": scheme}]
        self.call("Emulation.setEmulatedMedia", features=features)

    @stable_network()
    def open(self, url: str) -> None:
        """Open a URL, and wait until the page has loaded."""
        self.call("Page.navigate", url=url)
        while self._read_message().get("method") != "Page.loadEventFired":
            pass

    @stable_network()
    def click_and_wait(self, selector: str) -> None:
        """Click a link or a button, and wait until the next page has loaded."""
        self._loaded = False
        self.run(f"document.querySelector({json.dumps(selector)}).click()")
        while not self._loaded:
            self._read_message()

    def run(self, script: str) -> Any:
        """Evaluate a JavaScript expression in the page, and return its value."""
        options = {"returnByValue": True, "awaitPromise": True}
        result = self.call("Runtime.evaluate", expression=script, **options)
        assert "exceptionDetails" not in result, result
        return result["result"].get("value")

    def accessibility_violations(self, within: str = "html") -> list[str]:
        """Return the accessibility violations that axe-core finds in the selector ``within``."""
        if self.run("typeof axe") == "undefined":
            self.run(f"{(files('axe_core_python') / 'axe.min.js').read_text()}; null")
        violations: list[str] = self.run(_AXE_SCRIPT % json.dumps(within))
        return violations

    def small_targets(self) -> list[str]:
        """Return targets below 24 px that are also closer than that to another (WCAG 2.5.8)."""
        targets: list[str] = self.run(_SMALL_TARGETS_SCRIPT)
        return targets

    def wait_for(self, script: str) -> None:
        """Wait until an expression is true, in this page or in one that follows."""

        def is_true() -> bool:
            try:
                return bool(self.run(f"document.readyState === 'complete' && Boolean({script})"))
            except AssertionError as error:
                if "Inspected target navigated" not in str(error):
                    raise
                return False

        until(is_true, seconds=60, what=script)

    def tab_to(self, label: str) -> None:
        """Press Tab until something with this label has the focus."""
        focused_label = "document.activeElement.value || document.activeElement.textContent"
        for _ in range(100):
            self.press("Tab")
            if self.run(focused_label) == label:
                return
        raise AssertionError(f"the keyboard does not get to {label}")

    def press(self, key: str) -> None:
        """Press ``Tab`` or ``Enter``."""
        code = {"Tab": 9, "Enter": 13}[key]
        event = {"key": key, "code": key, "windowsVirtualKeyCode": code, "text": chr(code)}
        self.call("Input.dispatchKeyEvent", type="keyDown", **event)
        self.call("Input.dispatchKeyEvent", type="keyUp", key=key, windowsVirtualKeyCode=code)

    def save_screenshot(self, path: Path, *, tall: int = 4_000) -> None:
        """Save a screenshot of the page's top ``tall`` pixels."""
        size = self.call("Page.getLayoutMetrics")["cssContentSize"]
        clip = {
            "x": 0,
            "y": 0,
            "width": size["width"],
            "height": min(size["height"], tall),
            "scale": 1,
        }
        screenshot = self.call("Page.captureScreenshot", captureBeyondViewport=True, clip=clip)
        path.write_bytes(base64.b64decode(screenshot["data"]))

    def _read_message(self) -> dict[str, Any]:
        while b"\0" not in self._unread:
            chunk = os.read(self._responses, 1 << 20)
            assert chunk, "the browser ended"
            self._unread += chunk
        line, self._unread = self._unread.split(b"\0", 1)
        message: dict[str, Any] = json.loads(line)
        self._loaded |= message.get("method") == "Page.loadEventFired"
        if message.get("method") == "Runtime.exceptionThrown":
            self.console_errors.append(str(message["params"]["exceptionDetails"]))
        entry = message.get("params", {}).get("entry", {})
        is_about_favicon = str(entry.get("url")).endswith("/favicon.ico")  # always requested
        if entry.get("level") in {"warning", "error"} and not is_about_favicon:
            self.console_errors.append(f"{entry['text']} {entry.get('url', '')}")
        return message


@contextmanager
def launch_browser(program: str, home: Path, flags: Sequence[str] = ()) -> Iterator[Browser]:
    """Start a browser with an empty profile in ``home``, and kill it after the block."""
    child_input, commands = os.pipe()
    responses, child_output = os.pipe()
    duplicates = [
        os.dup(child_input),
        os.dup(child_output),
    ]  # 3 and 4 may be among the pipes' own numbers
    pid = os.posix_spawn(
        program,
        [program, *_FLAGS, f"--user-data-dir={home / 'profile'}", *flags, "about:blank"],
        {**os.environ, "HOME": str(home)},
        file_actions=[
            (os.POSIX_SPAWN_OPEN, 2, os.devnull, os.O_WRONLY, 0),
            (os.POSIX_SPAWN_DUP2, duplicates[0], 3),
            (os.POSIX_SPAWN_DUP2, duplicates[1], 4),
        ],
        setpgroup=0,
    )
    for descriptor in (child_input, child_output, *duplicates):
        os.close(descriptor)
    try:
        yield Browser(commands, responses).attach()
    finally:
        os.killpg(pid, signal.SIGKILL)
        os.waitpid(pid, 0)
        os.close(commands)
        os.close(responses)
