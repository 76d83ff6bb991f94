"""The console shows values and names as they are stored."""

from __future__ import annotations

import json

import pytest

from raftkv.client import Client
from raftkv.testing import Cluster
from tests.e2e.console.browser_support import Browser, url_of

pytestmark = pytest.mark.slow


def open_change(browser: Browser, cluster: Cluster, client: Client, key: str, old: bytes, new: bytes) -> None:
    client.put(key, old)
    revision = client.put(key, new).revision
    browser.open(cluster.members[0].endpoint, f"{url_of(key)}?revision={revision}")


def test_digits_and_repeated_keys_are_kept(browser: Browser, cluster: Cluster, client: Client) -> None:
    old = b'{"version":1.10,"at":1767628231.123456789}'
    new = b'{"version":1.1,"at":1767628231.123456799,"far":1e400,"far":-0}'
    open_change(browser, cluster, client, "digits", old, new)
    browser.wait_for('-   "version": 1.10,', '-   "at": 1767628231.123456789', '+   "at": 1767628231.123456799,')
    browser.click("Whole value")
    browser.wait_for('"far": 1e400,\n  "far": -0', without="123456789")
    browser.click("Raw")
    browser.wait_for(new.decode())


def test_different_bytes_never_give_an_empty_diff(browser: Browser, cluster: Cluster, client: Client) -> None:
    for old, new, expected in (
        (b'{"a":1}', b'{"a": 1}', '- {"a":1}\n+ {"a": 1}'),
        (b"\x1b", b"\\x1b", "- \\x1b\n+ \\\\x1b"),
        (b"a", b"a ", "- a\n+ a\\x20"),
        (b"a", b"a\n", "  a\n+ "),
        (b"a", b"a", "The same value was written again."),
    ):
        open_change(browser, cluster, client, "bytes", old, new)
        browser.wait_for(expected)


def test_names_that_differ_in_spaces_look_different(browser: Browser, cluster: Cluster, client: Client) -> None:
    for name in (" a b", "a  b", "a b", "a b ", "a\xa0b", "a\u200bb"):
        client.put(f"spaces/{name}", "")
    browser.open(cluster.members[0].endpoint, url_of("spaces/"))
    browser.wait_for("6 entries")
    assert browser.texts("tbody a") == [r"\x20a b", r"a\x20\x20b", "a b", r"a b\x20", r"a\xa0b", r"a\u200bb"]


def test_only_a_kubernetes_secret_is_masked(browser: Browser, cluster: Cluster, client: Client) -> None:
    client.put("app/secrets/motd", "hello")
    browser.open(cluster.members[0].endpoint, url_of("app/secrets/motd"))
    assert "Secret" not in browser.wait_for("hello")

    secret = {"apiVersion": "v1", "kind": "Secret", "data": {"password": "aHVudGVyMg=="}}
    old, new = json.dumps(secret).encode(), json.dumps(secret, separators=(",", ":")).encode()
    open_change(browser, cluster, client, "elsewhere/db", old, new)
    assert "aHVudGVyMg" not in browser.wait_for("The stored bytes differ.")
    browser.click("Whole value")
    assert "aHVudGVyMg" not in browser.wait_for("hidden value")
    browser.click("Raw")
    assert "aHVudGVyMg" not in browser.wait_for("Show the values of Secrets first.")
    browser.driver.find_element("css selector", "input[type=checkbox]").click()
    browser.wait_for(new.decode())
