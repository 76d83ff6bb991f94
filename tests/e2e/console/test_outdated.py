"""Data that no quorum has confirmed is marked, for every user."""

from __future__ import annotations

import pytest

from raftkv.testing import Cluster
from tests.e2e.console.browser_support import Browser, url_of
from tests.support.patience import PATIENCE_S

pytestmark = pytest.mark.slow

MARK = "What you see may be outdated."


def test_a_rate_limit_is_not_taken_for_a_lost_quorum(browser: Browser, cluster: Cluster) -> None:
    browser.open(cluster.members[0].endpoint)
    browser.driver.execute_script(
        "const realFetch = window.fetch;"
        "window.fetch = async (url, options) => (options.body?.includes('linearizable')"
        "  ? Response.json({ code: 8, message: 'too many requests' }, { status: 429 }) : realFetch(url, options));"
    )
    browser.go(url_of("absent"))
    assert MARK not in browser.wait_for("too many requests")


def test_a_user_at_an_isolated_member_is_warned(browser: Browser) -> None:
    with Cluster(3, auth=True) as cluster:
        with cluster.client(timeout=PATIENCE_S) as root:
            root.auth.add_user("ann", "secret")
            root.auth.add_role("ann")
            root.auth.grant_role("ann", "ann")
            root.auth.grant_permission("ann", "read", prefix="app/")
            root.put("app/colour", "old red")
            root.leases.grant(3600)
        isolated = cluster.wait_for_leader()
        other = next(each for each in cluster if each is not isolated)
        browser.open(isolated.endpoint)
        browser.log_in("ann", "secret")
        browser.click("app/*")
        assert browser.texts("#nav a:not([hidden])") == ["Keys", "Leases"]
        assert browser.texts("#user") == ["ann Log out"]
        browser.click("colour")
        browser.wait_for("old red", without=MARK)

        cluster.isolate(isolated)
        browser.go(url_of("app/"))  # while it still takes itself for the leader
        assert MARK in browser.wait_for("1 entry")
        with other.client(timeout=PATIENCE_S) as root:
            root.put("app/colour", "new blue")
            root.put("app/added", "here")
        for fragment, stale in (
            (url_of("app/added"), "This key does not exist."),
            ("#/find/YWRkZWQ%3D", "No other key contains this text."),  # added
            ("#/leases", "unknown"),
            (url_of("app/colour"), "old red"),
        ):
            browser.go(fragment)
            assert MARK in browser.wait_for(stale)
        browser.wait_for(f"{other.name} {other.endpoint}")

        cluster.heal()
        browser.wait_for("new blue", without=MARK)

        cluster.isolate(isolated)  # a page that is only left open
        browser.wait_for("new blue", MARK)
        browser.driver.find_element("css selector", "#user button").click()
        browser.log_in("ann", "secret")
        browser.wait_for("This member cannot log you in now")
        browser.continue_on(other.name, other.endpoint)
        browser.log_in("ann", "secret")
        browser.wait_for("new blue", without=MARK)
