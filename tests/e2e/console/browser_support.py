"""A headless browser, for the console's tests and for the screenshots in the docs."""

from __future__ import annotations

import base64
import shutil
import urllib.parse
from typing import Any, Final

import pytest

from tests.support.waiting import wait_until

WAIT_S: Final = 30
NEEDED: Final = "it needs Chromium with its driver (Debian's chromium-driver) and `pip install --group browser`"


class Browser:
    """Finds elements by their visible text."""

    def __init__(self, width: int = 1280, height: int = 900) -> None:
        from selenium import webdriver
        from selenium.webdriver.chrome.service import Service

        options = webdriver.ChromeOptions()
        # No sandbox: tests may run as root, and open only pages of their own members.
        for each in ("--headless=new", "--no-sandbox", "--disable-gpu", f"--window-size={width},{height}"):
            options.add_argument(each)
        options.set_capability("goog:loggingPrefs", {"browser": "ALL"})
        self.driver: Any = webdriver.Chrome(options=options, service=Service(shutil.which("chromedriver")))
        self._size = width, height
        self._url = ""

    def open(self, endpoint: str, fragment: str = "#/") -> None:
        self._url = f"http://{endpoint}/console"
        self.driver.get(f"{self._url}{fragment}")

    def go(self, fragment: str) -> None:
        self.driver.execute_script("location.hash = arguments[0]", fragment)

    @property
    def text(self) -> str:
        return str(self.driver.execute_script("return document.body.innerText"))

    def wait_for(self, text: str, timeout_s: float = WAIT_S) -> str:
        """Wait until the page shows `text`. Returns the text of the whole page."""
        from selenium.common.exceptions import TimeoutException
        from selenium.webdriver.support.ui import WebDriverWait

        try:
            WebDriverWait(self.driver, timeout_s, 0.1).until(lambda _: text in self.text)
        except TimeoutException:
            raise AssertionError(f"{text!r} has not appeared in:\n{self.text}") from None
        return self.text

    def click(self, text: str) -> None:
        """Waits for a visible, enabled link or button with this text, and clicks the first."""
        # In one script, so that no redraw replaces the element in between.
        script = (
            "const found = [...document.querySelectorAll('a, button, summary')]"
            ".find((e) => e.checkVisibility() && !e.disabled && e.innerText.trim() === arguments[0]);"
            "found?.click(); return Boolean(found)"
        )
        wait_until(f"a link or button says {text!r}", lambda: self.driver.execute_script(script, text))

    def fill(self, label: str, text: str) -> Any:
        """Waits for the field with this label to be enabled, and returns it."""
        script = (
            "return [...document.querySelectorAll('input, textarea')].find((e) => !e.disabled"
            " && (e.ariaLabel === arguments[0] || e.labels?.[0]?.innerText.trim() === arguments[0]))"
        )
        field = wait_until(f"a field is called {label!r}", lambda: self.driver.execute_script(script, label))
        field.clear()
        field.send_keys(text)
        return field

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


def open_browser(**size: int) -> Browser:
    """Skips the test if no browser is installed."""
    pytest.importorskip("selenium", reason=NEEDED)
    if shutil.which("chromedriver") is None:
        pytest.skip(NEEDED)
    return Browser(**size)


def url_of(key: str) -> str:
    """The URL fragment of a key, or of a prefix that ends with a slash."""
    kind = "keys" if key.endswith("/") or not key else "key"
    return f"#/{kind}/{urllib.parse.quote(base64.b64encode(key.encode()).decode(), safe='')}"
