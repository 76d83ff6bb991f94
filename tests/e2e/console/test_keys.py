"""Finding keys, their sizes and traffic, and their values, in a real browser."""

from __future__ import annotations

import json
from collections.abc import Iterator
from itertools import chain
from pathlib import Path
from typing import Any

import pytest

from raftkv.client import Client, PermissionDenied
from raftkv.pb import inspect_pb2
from tests.e2e.console.browser_support import Browser, url_of
from tests.support.bulk_store import preload
from tests.support.processes import RAFTKV, Server
from tests.support.waiting import wait_until

pytestmark = pytest.mark.slow

UNKNOWN = "\N{EN DASH}"
SETTINGS = '{"id":12345678901234567890,"name":"<b>a: \\"b\\"</b>","tags":[],"on":[true,null]}'


@pytest.fixture(scope="module")
def member(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Server]:
    server = Server(RAFTKV, tmp_path_factory.mktemp("keys"), ("--console=read-write", "--bcrypt-cost=4"))
    sessions = ((b"session:%03d" % number, b"x") for number in range(600))
    others = {b"config/prod/a": b"1", b"config/Prod2": b"2", b"users/1": bytes(1_000_000), b"<i>/prod": b"3"}
    preload(server, chain(sessions, others.items()))
    yield server.start()
    server.stop()


def rows(browser: Browser) -> list[list[str]]:
    script = "return [...document.querySelectorAll('tbody tr')].map((row) => [...row.cells].map((e) => e.innerText))"
    return list(browser.driver.execute_script(script))


def names(browser: Browser) -> list[str]:
    return [row[0] for row in rows(browser)]


def test_keys_are_found_by_any_part_of_their_names(browser: Browser, member: Server) -> None:
    browser.open(member.endpoint, "#/keys/")
    browser.wait_for("The first 500 entries")
    browser.fill("Find keys", "config/prod\n")
    browser.wait_for("Found in 1 key.")
    browser.wait_for("1 entry")
    assert names(browser) == ["config/prod/", "config/Prod2"]
    browser.fill("Find keys", "PROD\n")
    browser.wait_for("Found in 3 keys.")
    assert names(browser) == ["<i>/prod", "config/Prod2", "config/prod/a"]
    browser.fill("Find keys", "ion:1\n")
    browser.click("Find more")
    browser.wait_for("Found in 100 keys.")
    assert names(browser) == [f"session:{number}" for number in range(100, 200)]
    browser.fill("Find keys", "users/1\n")
    browser.wait_for("No other key contains this text.")
    browser.click("Open this key")
    browser.wait_for("1.0 MB, version 1")
    assert browser.errors() == []


def test_largest_first_covers_entries_that_are_not_loaded(browser: Browser, member: Server) -> None:
    browser.open(member.endpoint, "#/keys/")
    assert "users/" not in browser.wait_for("The first 500 entries")
    browser.click("Largest first")
    browser.wait_for("The largest 500 of")
    assert rows(browser)[0] == ["users/", "1", "1.0 MB", "1.0 MB"]
    browser.click("By name")
    browser.click("Show more")
    wait_until("the second page is measured", lambda: rows(browser)[-1] == ["users/", "1", "1.0 MB", "1.0 MB"])


@pytest.mark.nightly
def test_a_million_keys(browser: Browser, tmp_path: Path) -> None:
    server = Server(RAFTKV, tmp_path)
    users = ((b"users/%06d/profile" % number, b"x") for number in range(999_998))
    preload(server, chain(users, [(b"users/999998/photo", bytes(900_000)), (b"zone/needle", b"x")]))
    server.start()
    try:
        browser.open(server.endpoint, "#/keys/")
        browser.wait_for("Measure sizes")
        assert rows(browser) == [["users/", "999,999", UNKNOWN, UNKNOWN], ["zone/", "1", UNKNOWN, UNKNOWN]]
        browser.fill("Find keys", "users/54321\n")
        browser.wait_for("10 entries")
        browser.fill("Find keys", "needle\n")
        browser.wait_for("Found in 1 key.", timeout_s=300)
        assert names(browser) == ["zone/needle"]
        browser.go(url_of("users/"))
        browser.wait_for("The first 500 entries")
        browser.click("Largest first")
        browser.wait_for("The largest 500 of 999,999 entries", timeout_s=300)
        assert rows(browser)[0] == ["999998/", "1", "900 kB", "900 kB"]
    finally:
        server.stop()


def test_traffic_rolls_small_rows_up(browser: Browser, member: Server) -> None:
    """The member's counts are checked in test_ground_truth.py. Here they are fixed, to check the page's arithmetic."""
    prefixes = [{"prefix": f"users/{number}/", "writes": "4", "written_bytes": "40"} for number in range(200)]
    prefixes += [{"prefix": "users/7/", "reads": "400"}, {"prefix": "a/list/", "events": "4", "read_bytes": "80000"}]
    prefixes += [{"prefix": "rare/", "reads": "4"}, {"prefix": "", "reads": "4"}]
    clients = [{"address": f"10.0.0.{number}:1", "connections": 1, "others": "40"} for number in range(23)]
    browser.open(member.endpoint, "#/keys/")
    browser.wait_for("Largest first")
    browser.driver.execute_script(
        "const [sample, realFetch] = [arguments[0], window.fetch];"
        "for (const row of sample.prefixes) row.prefix = btoa(row.prefix);"
        "let samples = 0;"
        "window.fetch = (url, options) => (!url.endsWith('inspect/requests') ? realFetch(url, options)"
        "  : samples++ ? new Promise(() => {}) : Promise.resolve(Response.json(sample)));",
        {"seconds": 4, "prefixes": prefixes, "clients": clients},
    )
    browser.go("#/traffic")
    browser.wait_for("(other clients)")
    found = rows(browser)
    assert found[:4] == [
        ["users/", "200", "100", "0", "2.0 kB", "0"],
        ["users/7/", "1.0", "100", "0", "10 B", "0"],
        ["a/list/", "0", "0", "1.0", "0", "20 kB"],
        ["(other keys)", "0", "2.0", "0", "0", "0"],
    ]
    assert (len(found), found[-1]) == (4 + 21, ["(other clients)", "0", "0", "0", "30", "0", "0"])


@pytest.mark.parametrize("has_clipboard_api", [True, False])
def test_copy_gives_the_stored_text(browser: Browser, member: Server, has_clipboard_api: bool) -> None:
    """Over plain HTTP, only localhost has that API."""
    value = f'{{"api":{json.dumps(has_clipboard_api)},"price":1.10,"text":"ü"}}'
    with Client(member.endpoint) as client:
        client.put("copied", value)
    browser.open(member.endpoint, url_of("copied"))
    browser.wait_for("Download")
    if not has_clipboard_api:
        browser.driver.execute_script("Object.defineProperty(navigator, 'clipboard', { value: undefined })")
    browser.driver.find_element("xpath", "//button[text()='Copy']").click()
    browser.wait_for("Copied.")
    field = browser.fill("Find keys", "\ue009v")  # Ctrl-V
    wait_until("it is pasted", lambda: field.get_property("value") == value)


def test_download_gives_the_bytes_of_the_selected_revision(browser: Browser, member: Server, tmp_path: Path) -> None:
    value = bytes(range(256)) * 4500  # longer than what the page displays
    with Client(member.endpoint) as client:
        revision = client.put("files/my photo.bin", value).revision
        client.put("files/my photo.bin", "newer")
    browser.driver.execute_cdp_cmd("Browser.setDownloadBehavior", {"behavior": "allow", "downloadPath": str(tmp_path)})
    browser.open(member.endpoint, url_of("files/my photo.bin"))
    browser.wait_for("version 2")
    browser.driver.execute_script("document.styleSheets[0].insertRule('pre { display: none }')")  # slow to draw
    browser.click(f"{revision:,}")
    browser.wait_for("The value is truncated.")
    browser.click("Download")
    file = tmp_path / "my_photo.bin"
    wait_until("it is downloaded", lambda: file.exists() and file.read_bytes() == value)


def test_json_is_highlighted_and_checked_while_editing(browser: Browser, member: Server) -> None:
    with Client(member.endpoint) as client:
        client.put("settings", SETTINGS)
        browser.open(member.endpoint, url_of("settings"))
        browser.wait_for("version 1")
        script = "return [...document.querySelectorAll('.value *')].map((e) => [e.className, e.textContent])"
        assert browser.driver.execute_script(script)[:4] == [
            ["json-name", '"id"'],
            ["json-literal", "12345678901234567890"],
            ["json-name", '"name"'],
            ["json-string", '"<b>a: \\"b\\"</b>"'],
        ]
        browser.click("Edit")
        browser.click("Indent JSON")
        field = browser.driver.find_element("css selector", "textarea")
        assert "monospace" in field.value_of_css_property("font-family")
        field.send_keys("}")
        browser.wait_for("Invalid JSON")
        copy = browser.driver.find_element("css selector", ".editor pre")
        assert copy.get_property("textContent") == field.get_property("value") + "\n"
        assert copy.find_element("css selector", ".json-name").get_property("textContent") == '"id"'
        # In one script, because the first poll adds a badge to the header, which can move both.
        script = "return [...arguments].map((each) => each.getBoundingClientRect().toJSON())"
        copy_box, field_box = browser.driver.execute_script(script, copy, field)
        assert copy_box == field_box
        browser.driver.execute_script("window.confirm = () => false")
        browser.click("Save")
        field.send_keys("\ue003")  # Backspace
        browser.click("Save")
        browser.wait_for("version 2")
        kv = client.get("settings")
        assert kv is not None
        assert (kv.version, kv.text) == (2, json.dumps(json.loads(SETTINGS), indent=2))


def test_a_limited_user_sees_only_what_they_may_read(browser: Browser, tmp_path: Path) -> None:
    server = Server(RAFTKV, tmp_path, ("--bcrypt-cost=4",)).start()
    try:
        with Client(server.endpoint) as client:
            for key in ("teams/a/db", "teams/a/web", "teams/hidden/db", "hidden/db", "motd", "motd-hidden"):
                client.put(key, bytes(50_000 if "hidden" in key else 10))
            for name in ("root", "ann", "nobody"):
                client.auth.add_user(name, "secret")
                client.auth.add_role(name)
                client.auth.grant_role(name, name)
            client.auth.grant_permission("ann", "read", prefix="teams/a/")
            client.auth.grant_permission("ann", "read", prefix="unused/")
            client.auth.grant_permission("ann", "read", "motd")
            client.auth.grant_permission("ann", "write", prefix="hidden/")
            client.auth.enable()
        browser.open(server.endpoint)
        browser.wait_for("This cluster requires you to log in.")
        browser.log_in("ann", "secret")
        browser.wait_for("unused/*")
        browser.click("teams/a/*")
        browser.wait_for("2 entries")
        browser.click("All keys")
        browser.wait_for("You may read")
        browser.click("Largest first")
        browser.wait_for(" B in total")
        assert [row[:2] for row in rows(browser)] == [["teams/", "2"], ["motd", ""]]
        browser.fill("Find keys", "db\n")
        browser.wait_for("Found in 1 key.")
        assert names(browser) == ["teams/a/db"]

        def send(client: Client, method: str, **fields: Any) -> Any:
            request, response = (getattr(inspect_pb2, method + each) for each in ("Request", "Response"))
            return client.call(f"raftkvpb.Inspect/{method}", request(**fields), response)

        with Client(server.endpoint, user="ann:secret") as ann, Client(server.endpoint, user="nobody:secret") as nobody:
            assert send(ann, "Find", text=b"hidden").searched == 3
            for options in ({}, {"measure": True}, {"largest_first": True}, {"limit": 1}, {"start": b"h"}):
                for prefix in (b"", b"teams/", b"motd"):
                    assert "hidden" not in str(send(ann, "Children", prefix=prefix, **options))
            for user, method, fields in (
                (ann, "Children", {"prefix": b"hidden/"}),
                (ann, "Children", {"prefix": b"absent/"}),
                (ann, "Value", {"key": b"hidden/db", "raw": True}),
                (nobody, "Children", {}),
                (nobody, "Find", {"text": b"db"}),
            ):
                with pytest.raises(PermissionDenied):
                    send(user, method, **fields)
    finally:
        server.stop()
