"""The steps that our tests take in the system's Chromium, which Selenium drives.

Unlike Playwright, Selenium runs no event loop on the test's thread, so a test can use the ORM.
Only the ``dev`` extra has Selenium, so it is not imported until a browser is launched.
"""

from __future__ import annotations

import base64
import json
import os
import shutil
from collections.abc import Iterator, Mapping
from contextlib import contextmanager
from importlib.resources import files
from pathlib import Path
from typing import TYPE_CHECKING, Any

import pytest

from tests.support.network_changes import stable_network

if TYPE_CHECKING:
    from selenium.webdriver.chrome.webdriver import WebDriver

_FLAGS = (
    "--headless=new",
    "--disable-gpu",
    "--disable-dev-shm-usage",
    "--hide-scrollbars",
    # Preloading the popups of the address bar takes half of the CPU time of a launch.
    "--disable-features=WebUIOmniboxPopup,WebUIOmniboxAimPopup",
    "--remote-debugging-pipe",  # With a port, Chromium would outlive a driver that is killed.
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
    """One browser tab. For anything that has no method here, use Selenium's ``driver``."""

    def __init__(self, driver: WebDriver) -> None:
        self.driver = driver
        self._console_errors: list[str] = []

    @property
    def console_errors(self) -> list[str]:
        """All errors and warnings so far, such as violations of the content security policy."""
        messages = [entry["message"] for entry in self.driver.get_log("browser")]
        # Selenium returns each entry only once. Chromium requests an icon from every site.
        self._console_errors += [text for text in messages if "/favicon.ico - " not in text]
        return self._console_errors

    def call(self, method: str, **params: Any) -> Any:
        """Send a command of the DevTools protocol and return its result."""
        return self.driver.execute_cdp_cmd(method, params)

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
        self.driver.get(url)
        self.wait_for("true")  # On a busy machine, the driver may return while the page is loading.

    @stable_network()
    def click_and_wait(self, selector: str) -> None:
        """Click a link or a button, and wait until the next page has loaded."""
        self.run("window.isPreviousPage = true")
        self.run(f"document.querySelector({json.dumps(selector)}).click()")
        self.wait_for("!window.isPreviousPage")

    def run(self, script: str) -> Any:
        """Evaluate a JavaScript expression in the page, and return its value."""
        # Unlike ``execute_script``, this also returns the value of a block of statements.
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
        from selenium.common import TimeoutException  # noqa: PLC0415 - an optional library
        from selenium.webdriver.support.wait import WebDriverWait  # noqa: PLC0415

        condition = f"document.readyState === 'complete' && Boolean({script})"
        # The driver reports a script that a navigation has interrupted as a timeout.
        wait = WebDriverWait(
            self.driver, timeout=60, poll_frequency=0.02, ignored_exceptions=[TimeoutException]
        )
        wait.until(lambda _driver: self.run(condition), message=script)

    def tab_to(self, label: str) -> None:
        """Press Tab until something with this label has the focus."""
        focused_label = "document.activeElement.value || document.activeElement.textContent"
        for _ in range(100):
            self.press("Tab")
            if self.run(focused_label) == label:
                return
        raise AssertionError(f"the keyboard does not get to {label}")

    def press(self, key: str) -> None:
        """Press a key, such as ``Tab`` or ``Enter``."""
        from selenium.webdriver import ActionChains, Keys  # noqa: PLC0415 - an optional library

        ActionChains(self.driver).send_keys(getattr(Keys, key.upper())).perform()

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


@contextmanager
def launch_browser(home: Path) -> Iterator[Browser]:
    """Run a fresh browser with this home folder. Skip the test if none is installed."""
    webdriver = pytest.importorskip("selenium.webdriver")
    options = webdriver.ChromeOptions()
    options.binary_location = _find_program("chromium")
    for flag in _FLAGS:
        options.add_argument(flag)
    options.set_capability("goog:loggingPrefs", {"browser": "WARNING"})
    # Without the driver's path, Selenium would download one.
    service = webdriver.ChromeService(
        _find_program("chromedriver"), env={**os.environ, "HOME": str(home)}
    )
    with webdriver.Chrome(options=options, service=service) as driver:
        browser = Browser(driver)
        browser.call("Network.enable")  # Otherwise, blocking a URL has no effect.
        yield browser


def _find_program(name: str) -> str:
    return shutil.which(name) or pytest.skip(f"needs the program {name}, which is not installed")
