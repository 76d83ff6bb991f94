"""A headless browser, for the console's tests and for the screenshots in the docs."""

from __future__ import annotations

import base64
import os
import shutil
import urllib.parse
from pathlib import Path
from typing import Any, Final

import pytest

from tests.support.patience import PATIENCE_S
from tests.support.waiting import WaitTimeoutError, wait_until

NEEDED: Final = "it needs Chromium with its driver (Debian's chromium-driver) and `pip install --group browser`"

_FLAGS: Final = (
    "--headless=new",
    "--disable-gpu",
    "--disable-quic",
    "--no-first-run",
    "--no-proxy-server",
    "--disable-background-networking",
    "--disable-component-update",
    "--disable-sync",
    # Every name below .test is this machine, and no other is looked up.
    "--host-resolver-rules=MAP *.test 127.0.0.1, MAP * ~NOTFOUND, EXCLUDE localhost, EXCLUDE 127.*",
)
_PRESENTS_CERTIFICATE: Final = {
    "profile.content_settings.exceptions.auto_select_certificate": {"*,*": {"setting": {"filters": [{}]}}}
}
"""Instead of asking which one, in a dialog that no driver can reach."""
_HAS_ROUTED: Final = """
    if (!document.querySelector('footer')?.hasChildNodes()) return false;
    if (!('routedTo' in window)) {
      window.routedTo = location.hash;
      addEventListener('hashchange', () => { routedTo = location.hash; });
    }
    return routedTo === location.hash;
"""
"""The console draws its footer with its first view. A later view replaces it in an event after the URL has changed."""


class Browser:
    """Finds elements by their visible text.

    After an action that changes the URL, the previous view is gone. The data of the new one may still be loading.
    """

    def __init__(self, width: int = 1280, height: int = 900, *, home: Path | None = None) -> None:
        """`home`: has an NSS database with the CAs to trust, and at most one certificate to present. Without it, every
        server's certificate is accepted."""
        from selenium import webdriver
        from selenium.webdriver.chrome.service import Service

        options = webdriver.ChromeOptions()
        for each in (*_FLAGS, f"--window-size={width},{height}"):
            options.add_argument(each)
        if os.geteuid() == 0:  # Chromium has no sandbox for root
            options.add_argument("--no-sandbox")
        environment = dict(os.environ)
        if home is None:
            options.accept_insecure_certs = True  # those of the tests' own CAs
        else:
            environment["HOME"] = str(home)
            options.add_experimental_option("prefs", _PRESENTS_CERTIFICATE)
        options.set_capability("goog:loggingPrefs", {"browser": "ALL"})
        service = Service(shutil.which("chromedriver"), env=environment)
        self.driver: Any = webdriver.Chrome(options=options, service=service)
        self.driver.set_script_timeout(240)  # on a busy machine, a large page may block scripts for more than 30 s
        self._size = width, height

    def open(self, endpoint: str, fragment: str = "#/", *, scheme: str = "http") -> None:
        url = f"{scheme}://{endpoint}/console"
        if self.driver.current_url.startswith(url):
            self.driver.get("about:blank")  # a new fragment alone would not load the page again
        self.driver.get(f"{url}{fragment}")
        self._wait_for_view()

    def go(self, fragment: str) -> None:
        self.driver.execute_script("location.hash = arguments[0]", fragment)
        self._wait_for_view()

    def continue_on(self, name: str, endpoint: str) -> None:
        """Follows the outage notice's link to another member."""
        self.click(f"{name} {endpoint}")
        wait_until(f"the console of {name} is open", lambda: f"//{endpoint}/" in self.driver.current_url)
        self._wait_for_view()

    def _wait_for_view(self) -> None:
        wait_until("the view matches the URL", lambda: self.driver.execute_script(_HAS_ROUTED))

    @property
    def text(self) -> str:
        return str(self.driver.execute_script("return document.body.innerText"))

    def texts(self, selector: str) -> list[str]:
        script = "return [...document.querySelectorAll(arguments[0])].map((each) => each.innerText)"
        return list(self.driver.execute_script(script, selector))

    def wait_for(self, *texts: str, without: str | None = None, timeout_s: float = PATIENCE_S) -> str:
        """Waits until the page shows all `texts` at once, and not `without`. Returns its whole text at that moment."""
        seen = ""

        def matches() -> bool:
            nonlocal seen
            seen = self.text
            return all(each in seen for each in texts) and (without is None or without not in seen)

        try:
            wait_until("the page matches", matches, timeout_s)
        except WaitTimeoutError:
            unwanted = "" if without is None else f" without {without!r}"
            raise AssertionError(f"expected {list(texts)}{unwanted} in:\n{seen}") from None
        return seen

    def click(self, text: str) -> None:
        """Waits for a visible, enabled link or button with this text, and clicks the first."""
        # In one script, so that no redraw replaces the element in between.
        script = (
            "const found = [...document.querySelectorAll('a, button, summary')]"
            ".find((e) => e.checkVisibility() && !e.disabled && e.innerText.trim() === arguments[0]);"
            "found?.click(); return Boolean(found)"
        )
        wait_until(f"a link or button says {text!r}", lambda: self.driver.execute_script(script, text))
        self._wait_for_view()

    def fill(self, label: str, text: str) -> Any:
        """Waits for the field with this label to be enabled, and returns it."""
        script = (
            "return [...document.querySelectorAll('input, textarea')].find((e) => !e.disabled"
            " && (e.ariaLabel === arguments[0] || e.labels?.[0]?.innerText.trim() === arguments[0]))"
        )
        field = wait_until(f"a field is called {label!r}", lambda: self.driver.execute_script(script, label))
        field.clear()
        field.send_keys(text)
        self._wait_for_view()
        return field

    def log_in(self, user: str, password: str) -> None:
        self.fill("User", user)
        self.fill("Password", f"{password}\n")

    def set_viewport(self, width: int, height: int) -> None:
        """Sizes the page itself, which is smaller than the window, until the next `reset`."""
        size = {"width": width, "height": height, "deviceScaleFactor": 1, "mobile": False}
        self.driver.execute_cdp_cmd("Emulation.setDeviceMetricsOverride", size)

    def errors(self) -> list[str]:
        """The messages in the browser's JavaScript console."""
        return [each["message"] for each in self.driver.get_log("browser") if "favicon" not in each["message"]]

    def reset(self) -> None:
        """Replaces the tab, and with it the login, the scripts and the errors."""
        old = self.driver.current_window_handle
        self.driver.switch_to.new_window("tab")
        new = self.driver.current_window_handle
        self.driver.switch_to.window(old)
        self.driver.close()
        self.driver.switch_to.window(new)
        self.driver.set_window_size(*self._size)
        self.errors()

    def close(self) -> None:
        self.driver.quit()


def open_browser(*, home: Path | None = None, **size: int) -> Browser:
    """Skips the test if no browser is installed."""
    pytest.importorskip("selenium", reason=NEEDED)
    if shutil.which("chromedriver") is None:
        pytest.skip(NEEDED)
    return Browser(home=home, **size)


def url_of(key: str) -> str:
    """The URL fragment of a key, or of a prefix that ends with a slash."""
    kind = "keys" if key.endswith("/") or not key else "key"
    return f"#/{kind}/{urllib.parse.quote(base64.b64encode(key.encode()).decode(), safe='')}"
