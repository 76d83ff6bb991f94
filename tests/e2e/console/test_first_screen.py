"""What the overview shows without scrolling, on both sides of a partition."""

from __future__ import annotations

import re

import pytest

from raftkv.testing import Cluster
from tests.e2e.console.browser_support import Browser
from tests.support.waiting import wait_until

pytestmark = pytest.mark.slow

MEASURED = re.compile(r"(p99|mean) [\d.]+ ms\s+[\d.]+ m?s\nfarthest peer")
"""The WAL fsync and the round trip in a member's row."""
_OUT_OF_SIGHT = """
    return ['[role=status]', '.links svg', '.members table'].filter((selector) => {
      const element = document.querySelector(selector);
      const { bottom, right, height } = element.getBoundingClientRect();
      return !height || bottom > innerHeight || right > element.parentElement.getBoundingClientRect().right + 1;
    });
"""
_WRAPPED = """
    return [...document.querySelectorAll('.details td div, .member .number div')].filter((each) =>
      each.offsetHeight > 1.5 * parseFloat(getComputedStyle(each).lineHeight)).map((each) => each.innerText);
"""


def check_screen(browser: Browser, *states: str) -> None:
    """Waits until each row has its text of `states`, and measurements if its member responded."""

    def matches() -> bool:
        rows = browser.texts(".member")
        return len(rows) == len(states) and all(
            state in row and (state == "No data" or MEASURED.search(row))
            for state, row in zip(states, rows, strict=True)
        )

    wait_until(f"the rows show {states}", matches)
    assert browser.driver.execute_script(_OUT_OF_SIGHT) == []
    assert browser.driver.execute_script(_WRAPPED) == []


def test_five_members_fit_on_the_first_screen(browser: Browser) -> None:
    browser.set_viewport(1280, 650)  # what a browser leaves of 1280 x 800
    with Cluster(5) as cluster:
        browser.open(cluster["m1"].endpoint)
        check_screen(browser, *["up to date"] * 5)

        cluster.partition(["m4", "m5"])
        browser.wait_for("3 of 5 members are reachable.", "m4, m5 are down or partitioned")
        check_screen(browser, *["up to date"] * 3, *["No data"] * 2)

        browser.click("m4")
        wait_until("the console of m4 is open", lambda: f"//{cluster['m4'].endpoint}/" in browser.driver.current_url)
        browser.wait_for("no quorum here")
        check_screen(browser, *["No data"] * 3, *["may lack writes"] * 2)
        assert "up to date" not in browser.text
        [advice] = browser.texts(".findings li")
        assert "See “Links and partitions” in the manual's page on health." in advice
        assert browser.texts(".member th")[3] == "m4\nthis console"

        browser.go("#/watchers")
        browser.wait_for("The watchers of m1, m2, m3 are missing.", without="There are no watchers")
        browser.go("#/")

        cluster.heal()
        check_screen(browser, *["up to date"] * 5)
        cluster["m4"].kill()
        browser.wait_for("This member is not responding.", without="up to date")


def test_a_wide_table_stays_scrolled_when_it_is_drawn_again(browser: Browser, cluster: Cluster) -> None:
    browser.set_viewport(360, 650)
    browser.open(cluster["m1"].endpoint)
    browser.wait_for("orders all writes")
    browser.driver.execute_script("window.old = document.querySelector('.members .scroll'); old.scrollLeft = 50")
    wait_until("it is drawn again", lambda: browser.driver.execute_script("return !old.isConnected"))
    assert browser.driver.execute_script("return document.querySelector('.members .scroll').scrollLeft") == 50
