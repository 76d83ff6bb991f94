"""The overview claims only what its member has just seen, and agrees with `raftkv status`."""

from __future__ import annotations

import re

import pytest

from raftkv.client import Client
from raftkv.observability.health.thresholds import SLOW_SYNC_S
from raftkv.testing import Cluster
from tests.e2e.console.browser_support import Browser
from tests.support.cli import run_cli
from tests.support.waiting import wait_until

pytestmark = pytest.mark.slow


def test_the_first_verdict_of_an_isolated_leader_is_true(browser: Browser) -> None:
    with Cluster(3) as cluster:
        leader = cluster.wait_for_leader()
        cluster.isolate(leader)
        browser.open(leader.endpoint)
        [verdict] = wait_until("there is a verdict", lambda: browser.texts(".verdict h1"))
        assert verdict.startswith(f"{leader.name} cannot reach a majority, so writes fail here.")
        [finding] = browser.texts(".findings li")
        assert finding.startswith(f"No response from {', '.join(each.name for each in cluster if each is not leader)}.")
        assert browser.texts(".member .error") == ["No data: it does not respond"] * 2
        assert browser.driver.find_elements("css selector", ".links path.link-up") == []


def test_fsync_latency_is_that_of_status(browser: Browser, cluster: Cluster, client: Client) -> None:
    browser.open(cluster.members[0].endpoint)

    def shown() -> list[str]:
        return browser.texts(".member td:nth-of-type(3)")

    def has_recent_writes() -> bool:
        client.put("key", "value")
        return [each[:3] for each in shown()] == ["p99"] * 3

    def printed() -> list[str]:
        output = run_cli(("status", f"--endpoints={cluster.members[0].endpoint}")).stdout.decode()
        return re.findall(r"p99 [\d.]+ ms", output)

    wait_until("each member has a p99", has_recent_writes)
    wait_until("both show the same after the last write", lambda: [each.strip() for each in shown()] == printed())
    script = "return arguments[0].map((each) => [...document.querySelectorAll(each)].map((e) => e.textContent))"
    rows, legend = browser.driver.execute_script(script, [".member td:nth-of-type(3)", ".chart:nth-child(3) .legend b"])
    assert rows == legend
    explanation = browser.driver.execute_script("return document.querySelectorAll('.members thead th')[3].title")
    assert f"a p99 of {SLOW_SYNC_S} s needs attention" in explanation


def test_a_verdict_is_marked_while_the_next_is_overdue(browser: Browser, cluster: Cluster) -> None:
    def is_marked() -> bool:
        script = "return getComputedStyle(document.querySelector('main .verdict h1'), '::before').content"
        return "Last known state" in browser.driver.execute_script(script)

    browser.open(cluster.members[0].endpoint)
    browser.wait_for("orders all writes")
    browser.driver.execute_script(
        "const realFetch = window.fetch;"
        "const held = new Promise((done) => { window.letGo = done; });"
        "window.fetch = (url, options) => held.then(() => realFetch(url, options));"
    )
    wait_until("it is marked", is_marked)
    browser.driver.execute_script("letGo()")
    wait_until("it is current again", lambda: not is_marked())
