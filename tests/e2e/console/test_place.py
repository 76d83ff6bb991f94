"""The console behaves like a web page: a reload, Back and a link keep the place, and the editor keeps a draft."""

from __future__ import annotations

from collections.abc import Iterator

import pytest

from raftkv.client import Client
from tests.e2e.console.browser_support import Browser, url_of
from tests.support.bulk_store import preload
from tests.support.patience import PATIENCE_S
from tests.support.processes import RAFTKV, Server
from tests.support.waiting import wait_until

pytestmark = pytest.mark.slow

_IS_IN_VIEW = """
    const { top } = document.querySelector(arguments[0]).getBoundingClientRect();
    return top >= 0 && top < innerHeight;
"""


@pytest.fixture(scope="module")
def member(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Server]:
    server = Server(RAFTKV, tmp_path_factory.mktemp("place"), ("--console=read-write",))
    preload(server, ((b"list/%03d" % number, bytes(number)) for number in range(700)))
    yield server.start()
    server.stop()


@pytest.fixture
def writer(member: Server) -> Iterator[Client]:
    with Client(member.endpoint, timeout=PATIENCE_S) as connected:
        yield connected


def value_of(browser: Browser, selector: str) -> str:
    return browser.driver.execute_script("return document.querySelector(arguments[0])?.value", selector)


def test_a_selected_revision_is_marked_shown_and_linked(browser: Browser, member: Server, writer: Client) -> None:
    revisions = [writer.put("notes", "title\n" + "same\n" * 9 + f"draft {number}.").revision for number in range(60)]
    browser.open(member.endpoint, url_of("notes"))
    browser.wait_for("draft 59.", "History")
    browser.driver.execute_script("scrollTo(0, document.body.scrollHeight)")
    browser.click(f"{revisions[1]:,}")
    browser.wait_for("- draft 0.\n+ draft 1.", without="title")
    assert browser.driver.execute_script(_IS_IN_VIEW, ".diff")
    assert browser.texts("tbody [aria-current]") == [f"{revisions[1]:,}"]
    browser.click("Whole value")
    browser.driver.refresh()
    browser.wait_for("title", "draft 1.", "History")
    browser.click("Show the current value")
    browser.wait_for("draft 59.")
    assert browser.texts("tbody [aria-current]") == []
    browser.driver.back()
    browser.wait_for("title", "draft 1.")

    for revision, text in (
        (99999, "future revision"),
        (-5, "cannot be shown"),
        (1, "compacted"),
        (revisions[0] - 1, "did not exist then"),
    ):
        browser.go(f"{url_of('notes')}?revision={revision}")
        browser.wait_for(text, "Show the current value")


def test_a_reload_keeps_the_search_the_order_and_the_depth(browser: Browser, member: Server, writer: Client) -> None:
    writer.put("städte/Über", "")
    browser.open(member.endpoint, url_of("list/"))
    browser.click("Largest first")
    browser.driver.refresh()
    browser.wait_for("The largest 500 of 700")
    browser.driver.back()
    browser.wait_for("The first 500 entries")

    browser.fill("Find keys", "über\n")
    browser.driver.refresh()
    browser.wait_for("Found in 1 key.")
    assert (value_of(browser, "#find-text"), browser.texts("mark")) == ("über", ["Über"])

    browser.go("#/traffic")
    browser.driver.find_element("css selector", "option:nth-child(4)").click()
    browser.driver.refresh()
    wait_until("the depth is kept", lambda: value_of(browser, "select") == "4")
    browser.driver.back()
    wait_until("the depth is the default", lambda: value_of(browser, "select") == "2")


def test_back_keeps_the_position_in_a_long_list(browser: Browser, member: Server) -> None:
    browser.open(member.endpoint, url_of("list/"))
    browser.click("Show more")
    browser.wait_for("700 entries")
    browser.click("Largest first")
    browser.click("By name")
    browser.wait_for("700 entries", without="The largest")
    browser.driver.execute_script("document.querySelector('tbody tr:nth-child(651)').scrollIntoView({block: 'center'})")
    browser.click("650")
    browser.wait_for("650 B, version 1")
    assert browser.driver.execute_script(_IS_IN_VIEW, "h1.key")
    for come_back in (browser.driver.back, browser.driver.refresh):
        come_back()
        browser.wait_for("700 entries")
        assert browser.driver.execute_script(_IS_IN_VIEW, "tbody tr:nth-child(651)")


def test_the_editor_keeps_a_draft_and_confirms_a_save(browser: Browser, member: Server, writer: Client) -> None:
    writer.put("motto", "old")
    browser.open(member.endpoint, url_of("motto"))
    browser.click("Edit")
    browser.fill("New value", "draft")
    browser.driver.find_element("css selector", "summary").click()
    browser.go("#/leases")
    browser.go(url_of("motto"))
    browser.wait_for("unsaved changes", "History")
    browser.driver.find_element("css selector", "summary").click()
    browser.click("Save")
    seen = browser.wait_for("version 2", without="unsaved changes")
    saved = writer.get("motto")
    assert saved.text == "draft"
    assert f"Saved as revision {saved.mod_revision:,}." in seen

    browser.fill("New value", "mine")
    writer.put("motto", "theirs")
    browser.click("Save")
    browser.wait_for("Not saved: another client has changed the key")
    assert value_of(browser, "textarea") == "mine"
    browser.click("Discard changes")
    wait_until("the current value is loaded", lambda: value_of(browser, "textarea") == "theirs")
    browser.wait_for("version 3")

    browser.fill("New value", "sent before")  # as after a save whose response was lost
    writer.put("motto", "sent before")
    browser.click("Save")
    browser.wait_for("The key already has this value.", "version 4", without="unsaved changes")


def test_a_new_key_does_not_replace_another(browser: Browser, member: Server, writer: Client) -> None:
    writer.put("pets/cat", "Tom")
    browser.open(member.endpoint, url_of("pets/"))
    browser.click("New key")
    browser.fill("New value", "Rex")
    browser.fill("Key", "pets/cat")
    browser.click("Save")
    browser.wait_for("Not saved: the key pets/cat already exists.")
    browser.fill("Key", "pets/dog")
    browser.click("Save")
    browser.wait_for("version 1", "Rex", "Saved as revision")
    assert [each.text for each in writer.range(prefix="pets/")] == ["Tom", "Rex"]
