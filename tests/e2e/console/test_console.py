"""The console in a real browser, against real members."""

from __future__ import annotations

import threading
from collections import Counter
from collections.abc import Iterator
from pathlib import Path

import pytest

from raftkv.client import Client
from raftkv.testing import Cluster
from tests.e2e.console.browser_support import Browser, url_of
from tests.support.patience import PATIENCE_S
from tests.support.processes import RAFTKV, Server
from tests.support.quotas import set_quota
from tests.support.waiting import wait_until

HOSTILE = "<img src=x onerror=\"document.title='stolen'\">"
VIEWS = {
    "#/": "orders all writes",
    "#/keys/": "Largest first",
    "#/traffic": "Client",
    "#/watchers": "There are no watchers.",
    "#/leases": "There are no leases.",
}
"""A text that each view shows once its data has loaded."""

pytestmark = pytest.mark.slow


def drawn_links(browser: Browser) -> list[str]:
    script = "return [...document.querySelectorAll('.links path')].map((each) => each.getAttribute('class'))"
    return list(browser.driver.execute_script(script))


def test_overview_follows_member_failures(browser: Browser) -> None:
    with Cluster(3) as cluster:
        browser.open(cluster.members[0].endpoint)
        seen = browser.wait_for("The cluster is healthy. 3 of 3 members are up.")
        assert seen.count("replicates and votes") == 2
        cluster.members[2].kill()
        seen = browser.wait_for(
            "The cluster is available, but needs attention.", "m3 is down", "raftkv member replace m3 "
        )
        assert drawn_links(browser) == ["link-up", "link-down", "link-down"]
        assert "`" not in seen  # commands in the advice are rendered as code
        assert "systemctl" not in seen  # systemd has not started these members
        cluster.members[2].start()
        browser.wait_for("The cluster is healthy.")
        cluster.members[1].kill()
        cluster.members[2].kill()
        seen = browser.wait_for("m1 cannot reach a majority", "no quorum here", "No response from m2, m3.")
        assert "recovery" not in seen  # m1 would see the same in a partition
        assert drawn_links(browser) == ["link-down", "link-down", "link-unknown"]
    browser.wait_for("This member is not responding.")


def test_overview_shows_quotas(browser: Browser) -> None:
    with Cluster(1) as cluster, Client(cluster.members[0].endpoint, timeout=PATIENCE_S) as client:
        set_quota(client, HOSTILE.encode(), max_keys=4)
        client.put(HOSTILE, "v")
        browser.open(cluster.members[0].endpoint)
        assert HOSTILE in browser.wait_for("1 of 4")


def test_a_member_that_hangs_is_noticed(browser: Browser) -> None:
    """Its connections stay open."""
    with Cluster(1) as cluster:
        browser.open(cluster.members[0].endpoint)
        browser.wait_for("orders all writes")
        cluster.members[0].pause()
        browser.wait_for("This member is not responding.")


def test_overview_recovers_when_its_member_restarts(browser: Browser) -> None:
    with Cluster(1) as cluster:
        browser.open(cluster.members[0].endpoint)
        browser.wait_for("orders all writes")
        cluster.members[0].kill()
        assert "orders all writes" in browser.wait_for("This member is not responding.")
        cluster.members[0].start()
        with cluster.client(timeout=PATIENCE_S) as client:
            term = client.maintenance.status().raft_term
        browser.wait_for(f"m1 was elected leader in term {term}.", without="This member is not responding.")


def test_one_login_is_enough_for_the_overview(browser: Browser) -> None:
    with Cluster(1, auth=True) as cluster:
        browser.open(cluster.members[0].endpoint)
        browser.wait_for("This cluster requires you to log in.")
        browser.log_in(cluster.client_options["user"], cluster.client_options["password"])
        browser.wait_for("orders all writes")


def test_keys_and_values_are_never_parsed_as_markup(browser: Browser, cluster: Cluster, client: Client) -> None:
    key = f"evil/{HOSTILE}"
    client.put(key, f"{HOSTILE}<script>document.title='stolen'</script>")
    client.put("evil/\x1b\u202e\x00", b"\xff\x00")
    browser.open(cluster.members[0].endpoint, url_of("evil/"))
    seen = browser.wait_for(HOSTILE)
    assert r"\x1b\u202e\x00" in seen
    browser.go(url_of(key))
    browser.wait_for("<script>document.title='stolen'</script>")
    with client.watch(key):
        browser.go("#/watchers")
        browser.wait_for(HOSTILE)
    assert browser.driver.title == "Watchers · raftkv"
    assert not browser.driver.find_elements("css selector", "main img, main script")
    assert browser.errors() == []


def test_control_characters_in_user_names_are_escaped(browser: Browser) -> None:
    name = "eve\x9b\u202e"
    with Cluster(1, auth=True) as cluster:
        with cluster.client() as root:
            root.auth.add_user(name, "password")
            root.auth.grant_role(name, "root")
        browser.open(cluster.members[0].endpoint)
        browser.log_in(cluster.client_options["user"], cluster.client_options["password"])
        browser.wait_for("orders all writes")
        with cluster.client(user=name, password="password") as client, client.watch("k"):
            browser.go("#/watchers")
            assert "\u202e" not in browser.wait_for(r"eve\x9b\u202e")


def test_a_key_has_a_history(browser: Browser, cluster: Cluster, client: Client) -> None:
    first = client.put("config/colour", "size: 3\ncolour: red").revision
    second = client.put("config/colour", "size: 3\ncolour: blue").revision
    client.delete("config/colour")
    with cluster.members[1].client(timeout=PATIENCE_S) as other:
        assert other.get("config/colour") is None  # a linearizable read waits until this member has caught up
    browser.open(cluster.members[1].endpoint)
    browser.fill("Find keys", "config/colour\n")
    browser.click("Open the history of this deleted key")
    seen = browser.wait_for("This key does not exist.")
    assert all(word in seen for word in ("created", "changed", "deleted"))
    browser.click(f"{second:,}")
    browser.wait_for("- colour: red\n+ colour: blue")
    browser.click(f"{first:,}")
    browser.wait_for("version 1", "colour: red", without="colour: blue")
    browser.click("config/")
    browser.wait_for("There are no keys here.")


def test_late_response_does_not_replace_selected_revision(browser: Browser, cluster: Cluster, client: Client) -> None:
    first, second, _ = [client.put("late", text).revision for text in ("one", "two", "three")]
    browser.open(cluster.members[0].endpoint, url_of("late"))
    browser.wait_for("version 3")
    browser.driver.execute_script(
        "const [late, realFetch] = [arguments[0], window.fetch];"
        "const held = new Promise((done) => { window.letGo = done; });"
        "window.received = 0;"
        "window.fetch = async (url, options) => {"
        "  const response = await realFetch(url, options);"
        "  if (!url.endsWith('inspect/value')) return response;"
        "  const text = await response.text();"
        "  received++;"
        "  if (JSON.parse(options.body).revision === late) await held;"
        "  return Object.assign(response, { text: async () => text });"
        "};",
        str(second),
    )
    browser.click(f"{second:,}")
    browser.click(f"{first:,}")
    browser.wait_for("version 1")
    # Each reads its own value, and then the one before it.
    wait_until("all responses have arrived", lambda: browser.driver.execute_script("return received === 3"))
    browser.driver.execute_script("letGo()")
    wait_until("the second has read on", lambda: browser.driver.execute_script("return received === 4"))
    assert "version 1" in browser.text


def test_diff_of_very_many_lines(browser: Browser, cluster: Cluster, client: Client) -> None:
    client.put("lines", "a\n" * 80_000)
    revision = client.put("lines", "b\n" * 80_000).revision
    browser.open(cluster.members[0].endpoint, url_of("lines"))
    browser.wait_for("version 2")
    browser.click(f"{revision:,}")
    browser.wait_for("+ b")
    assert [Counter(block.split("\n")) for block in browser.texts(".removed, .added")] == [
        {"- a": 80_000},
        {"+ b": 80_000},
    ]


def test_encrypted_value_is_not_reported_as_unchanged(browser: Browser, cluster: Cluster, client: Client) -> None:
    """Kubernetes has encrypted it."""
    client.put("encrypted", "k8s:enc:aescbc:v1:key1:one")
    revision = client.put("encrypted", "k8s:enc:aescbc:v1:key1:two").revision
    browser.open(cluster.members[0].endpoint, url_of("encrypted"))
    browser.wait_for("version 2")
    browser.click(f"{revision:,}")
    browser.wait_for("- k8s:enc:aescbc:v1:key1:one\n+ k8s:enc:aescbc:v1:key1:two")


def test_traffic_view_shows_busiest_prefix_and_client(browser: Browser, cluster: Cluster, client: Client) -> None:
    done = threading.Event()

    def write() -> None:
        with cluster.members[2].client(timeout=PATIENCE_S) as other:  # not the member that serves the console
            while not done.is_set():
                other.put("busy/1", "x")

    thread = threading.Thread(target=write)
    thread.start()
    try:
        browser.open(cluster.members[0].endpoint, "#/traffic")
        assert "127.0.0.1:" in browser.wait_for("busy/")
    finally:
        done.set()
        thread.join()


def test_narrow_screen_and_keyboard_shortcuts(browser: Browser, cluster: Cluster, client: Client) -> None:
    client.put("a/" + "long" * 50, "word " * 100)
    browser.driver.set_window_size(500, 900)  # Chromium has no narrower windows
    browser.open(cluster.members[0].endpoint)
    wait_until("the window is narrow", lambda: browser.driver.execute_script("return innerWidth <= 500"))
    body = browser.driver.find_element("css selector", "body")
    for number, (fragment, text) in enumerate((VIEWS | {url_of("a/" + "long" * 50): "word word"}).items(), 1):
        if number <= len(VIEWS):
            body.send_keys(str(number))
        else:
            browser.go(fragment)
        browser.wait_for(text)
        assert browser.driver.current_url.endswith(fragment)
        width = browser.driver.execute_script("return document.documentElement.scrollWidth - innerWidth")
        assert width <= 0, f"{fragment} is {width} pixels too wide"
    body.send_keys("/")
    assert browser.driver.switch_to.active_element.get_attribute("id") == "find-text"


def test_the_skip_link_stays_in_the_view(browser: Browser, cluster: Cluster) -> None:
    browser.open(cluster.members[0].endpoint, "#/leases")
    browser.click("Skip to the content")
    assert browser.driver.current_url.endswith("#/leases")
    assert browser.driver.switch_to.active_element.get_attribute("id") == "main"


def test_a_link_keeps_the_focus_when_it_is_drawn_again(browser: Browser, cluster: Cluster) -> None:
    browser.open(cluster.members[0].endpoint)
    browser.wait_for("orders all writes")
    browser.driver.execute_script("window.link = document.querySelector('a.fact'); link.focus()")
    wait_until("it is drawn again", lambda: browser.driver.execute_script("return !link.isConnected"))
    assert browser.driver.execute_script("return document.activeElement.className") == "fact"


def test_permissions_are_enforced(browser: Browser, tmp_path: Path) -> None:
    audit_log = tmp_path / "audit.log"

    def wait_until_logged(text: str) -> None:
        """Another process writes the log, and the page asks for the authors only once."""
        wait_until(f"the audit log has {text}", lambda: audit_log.exists() and text in audit_log.read_text())

    server = Server(RAFTKV, tmp_path, (f"--audit-log={audit_log}", "--console=read-write"))
    server.start()
    try:
        with Client(server.endpoint) as client:
            client.put("open/a", "1")
            client.put("closed/b", "2")
            for name in ("root", "ann"):
                client.auth.add_user(name, "secret")
            client.auth.add_role("root")
            client.auth.grant_role("root", "root")
            client.auth.add_role("reader")
            client.auth.grant_permission("reader", "read", prefix="open/")
            client.auth.grant_role("ann", "reader")
            client.auth.enable()
        wait_until_logged("closed/b")
        browser.open(server.endpoint)
        browser.wait_for("This cluster requires you to log in.")
        browser.log_in("ann", "wrong")
        browser.wait_for("authentication failed")
        browser.fill("Password", "secret\n")
        browser.wait_for("You may read")
        browser.go(url_of("open/"))
        browser.wait_for("1 entry")
        browser.go(url_of("closed/b"))
        browser.wait_for("Permission denied.")
        browser.click("Log in")
        browser.log_in("root", "secret")
        browser.wait_for("version 1", "127.0.0.1:")  # the author of that version

        browser.driver.execute_script(
            "const realFetch = window.fetch;"
            "const held = new Promise((done) => { window.letGo = done; });"
            "window.fetch = async (url, options) => {"
            "  if (url.endsWith('inspect/authors')) await held;"
            "  return realFetch(url, options);"
            "};"
        )
        browser.click("Edit")
        browser.fill("New value", "grün")
        browser.click("Save")
        wait_until_logged("Txn")
        browser.driver.execute_script("letGo()")
        browser.wait_for("root at 127.0.0.1")  # the audit log knows who did it
        with Client(server.endpoint, user="root:secret") as client:
            kv = client.get("closed/b")
            assert kv is not None
            assert kv.text == "grün"
    finally:
        server.stop()


def test_a_large_value_can_be_saved(browser: Browser, writable: Server) -> None:
    with Client(writable.endpoint) as client:
        client.put("large", "ü" * 300_000)
        open_editor(browser, writable, "large")
        field = browser.driver.find_element("css selector", "textarea")
        wait_until("the current value has loaded", field.is_enabled)
        browser.driver.execute_script("arguments[0].value += ' and more'", field)
        browser.click("Save")
        browser.wait_for("version 2")
        kv = client.get("large")
        assert kv is not None
        assert kv.text == "ü" * 300_000 + " and more"


@pytest.fixture(scope="module")
def writable(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Server]:
    """A member whose console may change keys."""
    server = Server(RAFTKV, tmp_path_factory.mktemp("writable"), ("--console=read-write",))
    server.start()
    yield server
    server.stop()


def open_editor(browser: Browser, server: Server, key: str) -> None:
    browser.open(server.endpoint, url_of(key))
    browser.click("Edit")
    browser.driver.execute_script("window.confirm = () => true")


def test_binary_value_cannot_be_edited(browser: Browser, writable: Server) -> None:
    with Client(writable.endpoint) as client:
        for key, value in (("binary", b"\xff\x00"), ("mixed", b"1\r\n2\n3")):
            client.put(key, value)
            open_editor(browser, writable, key)
            browser.wait_for("it cannot be edited here")
            assert not browser.driver.find_element("xpath", "//button[text()='Save']").is_enabled()


@pytest.mark.slow
@pytest.mark.parametrize(("key", "value"), [("dos", "1\r\n2"), ("two\nlines", "1")])
def test_editor_preserves_line_breaks(browser: Browser, writable: Server, key: str, value: str) -> None:
    with Client(writable.endpoint) as client:
        client.put(key, value)
        open_editor(browser, writable, key)
        field = browser.driver.find_element("css selector", "textarea")
        wait_until("the current value has loaded", field.is_enabled)
        browser.driver.execute_script("arguments[0].value += '3'", field)
        browser.click("Save")
        browser.wait_for("version 2")
        kv = client.get(key)
        assert kv is not None
        assert kv.text == value + "3"


def test_delete_removes_the_displayed_key(browser: Browser, writable: Server) -> None:
    """Even if the user has typed another name, to make a copy."""
    with Client(writable.endpoint) as client:
        client.put("old", "1")
        open_editor(browser, writable, "old")
        browser.fill("Key", "new")
        browser.click("Delete")
        browser.wait_for("This key does not exist.")
        assert client.get("old") is None


def test_console_is_read_only_by_default(browser: Browser, cluster: Cluster, client: Client) -> None:
    client.put("k", "v")
    browser.open(cluster.members[0].endpoint, url_of("k"))
    assert "This console is read-only." in browser.wait_for("version 1")
    assert "Edit" not in browser.text
