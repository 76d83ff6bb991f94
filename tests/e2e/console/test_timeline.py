"""The charts and events of real members, and the console when its member dies."""

from __future__ import annotations

import base64
import json
import re
import urllib.request
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import Any

import pytest

from bench.harness.ports import free_port
from raftkv.client import Client
from raftkv.testing import Cluster, Member
from tests.e2e.console.browser_support import Browser, url_of
from tests.support.cluster import Cluster as ProcessCluster
from tests.support.patience import PATIENCE_S
from tests.support.processes import RAFTKV, Server
from tests.support.waiting import wait_until

pytestmark = pytest.mark.slow

NOT_RESPONDING = "This member is not responding."


def post(member: Member, path: str, **request: object) -> Any:
    with urllib.request.urlopen(f"http://{member.endpoint}/v3/{path}", json.dumps(request).encode(), 30) as response:
        return json.load(response)


def wait_for_links(browser: Browser, *members: Member) -> None:
    """Waits until the outage notice links to exactly these members."""
    links = sorted(f"{each.name} {each.endpoint}" for each in members)
    wait_until(f"the notice links to {links}", lambda: sorted(browser.texts("#outage a")) == links)


def wait_until_others_are_known(browser: Browser) -> None:
    script = "import('./console/cluster.js').then((module) => arguments[0](module.state.others.length))"
    wait_until("the page knows the members", lambda: browser.driver.execute_async_script(script))


@contextmanager
def without_polls(browser: Browser) -> Iterator[None]:
    """A hidden page does not poll, and refresh() discards a poll that is in flight."""
    browser.driver.execute_async_script(
        "Object.defineProperty(document, 'hidden', { value: true, configurable: true });"
        "import('./console/cluster.js').then((module) => module.refresh()).then(arguments[0])"
    )
    yield
    browser.driver.execute_script("delete document.hidden")


def test_charts_show_what_happened_before_the_page_was_opened(browser: Browser, cluster: Cluster) -> None:
    serving, _, busy = cluster.members
    busy_id = post(busy, "maintenance/status")["header"]["member_id"]

    def busy_sample() -> dict[str, float] | None:
        post(busy, "kv/put", key=base64.b64encode(b"charted").decode())
        post(busy, "kv/range", key=base64.b64encode(b"charted").decode())
        found = post(serving, "inspect/samples", member_id=busy_id)
        last = {name: float(column[-1]) for name, column in found.items() if isinstance(column, list)}
        return last if len(last) == 7 and all(last.values()) else None

    sample = wait_until("a sample has every measure", busy_sample)
    wait_until("the sample is past", lambda: int(post(serving, "inspect/cluster")["time"]) >= sample["time"])
    browser.driver.execute_cdp_cmd("Emulation.setTimezoneOverride", {"timezoneId": "UTC"})
    browser.driver.get(f"http://{serving.endpoint}/")
    browser.wait_for("Write latency, p99")
    assert browser.driver.current_url.endswith("/console")
    line = "return document.querySelectorAll('.plot')[1].querySelector('.line-2')?.getAttribute('d')"
    wait_until("the write latency of m3 is drawn", lambda: browser.driver.execute_script(line))
    assert all(f"http://{member.endpoint}" in browser.text for member in cluster)
    assert all(re.fullmatch(r"0\n[\d.]+ m?s\n[\d.]+ m?s", browser.texts(".values")[at]) for at in (1, 2, 4, 5))
    assert all(re.match(r"\d\d:\d\d", each) for each in browser.texts(".times"))

    from selenium.webdriver import ActionChains, Keys

    plot = browser.driver.find_elements("css selector", ".plot")[1]
    heading = browser.driver.find_element("css selector", ".heading")
    with without_polls(browser):  # a new finding above the charts would move them away from the pointer
        ActionChains(browser.driver).move_to_element(plot).perform()
        wait_until("every chart shows the time under the pointer", lambda: all(browser.texts(".moment")))
        ActionChains(browser.driver).move_to_element(heading).perform()
        wait_until("the time is hidden again", lambda: not any(browser.texts(".moment")))

    minutes, seconds = divmod(int(sample["time"]) % 3600, 60)

    def step_back() -> bool:
        plot.send_keys(Keys.ARROW_LEFT)
        return browser.texts(".moment")[1].endswith(f":{minutes:02}:{seconds:02}")

    wait_until("the sample is selected", step_back)
    value, unit = browser.texts(".legend")[1].rpartition("m3 ")[2].split()
    # From 10 ms on, the page shows fewer digits.
    rounding_s = 6e-5 if sample["write_p99_s"] < 0.01 else 6e-4 if unit == "ms" else 0.06
    assert float(value) / (1000 if unit == "ms" else 1) == pytest.approx(sample["write_p99_s"], abs=rounding_s)
    assert browser.errors() == []


@pytest.mark.parametrize(
    ("times", "has_dot"),
    [
        pytest.param([1800], True, id="a lone sample"),
        pytest.param([1800, 1805], True, id="a line shorter than a pixel"),
        pytest.param(list(range(1500, 2100, 5)), False, id="a long line"),
    ],
)
def test_a_few_samples_are_drawn_as_dots(times: list[int], has_dot: bool, browser: Browser, cluster: Cluster) -> None:
    """Hit testing finds what is painted 2.5 px above the sample at 1800 s, which is in the middle of the plot."""
    browser.open(cluster.members[0].endpoint, "#/leases")
    script = """
        const [times, done] = arguments;
        import('./console/chart.js').then(({ chart }) => {
          const { element, draw } = chart({ title: '', explanation: '', format: String, least: 2 }, () => {});
          document.body.prepend(element);
          const points = new Map(times.map((time) => [time, 1]));
          draw([{ name: 'm1', points }], { start: 0, end: 3600, step: 5, now: 3600 }, []);
          const { left, top, width, height } = element.querySelector('svg').getBoundingClientRect();
          done(document.elementFromPoint(left + width / 2, top + height / 2 - 2.5).matches('.line-0'));
        });
    """
    assert browser.driver.execute_async_script(script, times) == has_dot
    assert browser.errors() == []


def test_events_survive_the_leader_and_the_page_survives_its_member(browser: Browser, tmp_path: Path) -> None:
    with Cluster(3, flags=["--strict-reconfig-check=false"]) as cluster:
        leader = cluster.wait_for_leader()
        survivor = next(each for each in cluster if each is not leader)
        with Client(survivor.endpoint, timeout=PATIENCE_S) as client:
            client.put("kept", "still here")
            survivor_id = post(survivor, "maintenance/status")["header"]["member_id"]
            for action in ("ACTIVATE", "DEACTIVATE") * 2:
                post(survivor, "maintenance/alarm", action=action, memberID=survivor_id, alarm="NOSPACE")
            added = post(survivor, "cluster/member/add", peerURLs=["unix://new.sock"], isLearner=True)["member"]
            client.members.remove(int(added["ID"]))
            client.maintenance.snapshot(tmp_path / "snapshot.db")
            client.maintenance.defragment()

        others = {
            post(each, "maintenance/status")["header"]["member_id"]: each for each in cluster if each is not leader
        }
        browser.open(leader.endpoint)
        last_view = ("orders all writes", "WAL fsync, p99", "was removed.")
        browser.wait_for(*last_view)
        leader.kill()
        browser.wait_for(NOT_RESPONDING, *last_view)
        wait_for_links(browser, *others.values())

        def election() -> str | None:
            status = post(survivor, "maintenance/status")  # the leader and the term of one moment
            winner = others.get(status.get("leader"))
            return f"{winner.name} was elected leader in term {status['raftTerm']}." if winner else None

        elected = wait_until("the survivor knows the new leader", election)
        browser.continue_on(survivor.name, survivor.endpoint)
        assert NOT_RESPONDING not in browser.wait_for(f"{leader.name} is down", elected)
        browser.driver.execute_script("document.querySelector('.events + button').click()")
        events = browser.texts(".events td:last-child")[::-1]
        elections = [each for each in events if "was elected" in each]
        assert len(elections) == len(set(elections))
        assert elected in elections
        new, name = f"{int(added['ID']):x}", survivor.name
        rest = [
            re.sub(r"[\d.]+ .?B", "SIZE", each)
            for each in events
            if not re.search("elected|started|contact| again", each)
        ]
        assert sorted(rest) == sorted(
            [
                *(f"The NOSPACE alarm was {change} for {name}." for change in ("raised", "cleared") * 2),
                f"{new} was added as a learner at unix://new.sock.",
                f"{new} was removed.",
                f"{name} sent a client a snapshot of SIZE.",
                f"{name} defragmented its store to SIZE.",
            ]
        )

        leader.start()
        browser.go("#/traffic")
        browser.wait_for("Client")  # the first count has arrived
        before = browser.texts("main h1")
        survivor.kill()
        browser.wait_for(NOT_RESPONDING)
        assert browser.texts("main h1") == before == ["Traffic"]
        script = "return document.querySelector('#outage a')?.hash"
        assert wait_until("the notice has a link", lambda: browser.driver.execute_script(script)) == "#/traffic"
        browser.go(url_of("kept"))
        survivor.start()
        browser.wait_for("still here", without=NOT_RESPONDING)


def test_events_tell_of_a_crash_and_of_a_partition(browser: Browser) -> None:
    def rows() -> list[tuple[str, str]]:
        """(time, text), the oldest first."""
        script = """
            const more = document.querySelector('.events + button');
            if (more.textContent.startsWith('Show all')) more.click();
            return [...document.querySelectorAll('.events tbody tr')]
              .map((row) => [row.cells[0].firstChild.textContent, row.cells[2].textContent]);
        """
        return [tuple(each) for each in reversed(browser.driver.execute_script(script))]

    def wait_for_story(pattern: str) -> None:
        """A slow member may get a sentence of its own, and cause an election."""
        wait_until(pattern, lambda: re.search(pattern, "\n".join(text for _, text in rows()), re.DOTALL))

    with Cluster(3) as cluster:
        browser.open(cluster["m1"].endpoint)
        browser.wait_for("m3 started.", "was elected")
        first = [each for each in rows() if each[1].endswith(("started.", "term 2."))]

        cluster.kill("m3")
        wait_for_story(r"m3 started\..*lost contact with m3\.")
        cluster.start()
        wait_for_story(r"m3 started\..*lost contact with m3\..*m3 started\..*reach(es)? m3 again\.")

        cluster.isolate("m2")
        wait_for_story(r"lost contact with m2\.")
        cluster.heal()
        wait_for_story(r"lost contact with m2\..*reach(es)? m2 again\.")
        assert [each for each in rows() if each in first] == first
        assert browser.errors() == []


def test_a_repair_is_shown_while_it_runs_and_afterwards(browser: Browser) -> None:
    with Cluster(3) as cluster:
        healthy, victim, absent = cluster.members
        with victim.client(timeout=PATIENCE_S) as client:
            for value in ("1000 coins", "later", "last"):
                client.put("balance", value)
        browser.open(victim.endpoint)
        browser.wait_for("just now\tnever")

        # A WAL cannot be repaired until all peers respond.
        cluster.kill(victim, absent)
        (segment,) = (each for each in (victim.data_dir / "member" / "wal").iterdir() if b"coins" in each.read_bytes())
        segment.write_bytes(segment.read_bytes().replace(b"1000 coins", b"9000 coins"))
        victim.spawn()
        assert "Last repair" in browser.wait_for("This member is repairing a corrupt WAL.")
        browser.continue_on("m1", healthy.endpoint)
        expected = ["Offline\nrepairing corrupt data", "Unreachable\ndown or partitioned"]
        wait_until("m2 is offline and m3 is down", lambda: browser.texts(".state")[1:] == expected)

        absent.start()
        browser.wait_for("m2 repaired its corrupt WAL in ")
        wait_until(
            "only the row of m2 shows a repair",
            lambda: browser.texts(".details td:nth-child(5)") == ["never", "just now", "never"],
        )

        victim.restart()
        with urllib.request.urlopen(f"{victim.url}/raftkv/member", timeout=PATIENCE_S) as response:
            (repair,) = json.load(response)["repairs"]
        (event,) = (each for each in post(victim, "inspect/cluster")["events"] if each["kind"] == "repair")
        assert event["time"] == repair["time_s"]
        assert event["text"].endswith(f" from {repair['source']}.")


def test_a_stalled_disk_is_shown_in_its_row(browser: Browser, cluster: Cluster) -> None:
    """test_inspect_cluster.py checks that members report it."""
    browser.open(cluster.members[0].endpoint)
    assert "Disk stalled" not in browser.wait_for("Last scrub")
    browser.driver.execute_script(
        "const realFetch = window.fetch;"
        "window.fetch = async (url, options) => {"
        "  const body = await (await realFetch(url, options)).json();"
        "  if (url.endsWith('inspect/cluster')) body.members[1].is_disk_stalled = true;"
        "  return Response.json(body);"
        "};"
    )
    browser.wait_for("Disk stalled")
    assert browser.texts(".member.stalled th") == ["m2"]


def test_links_lead_to_the_http_port_of_another_member(browser: Browser, tmp_path: Path) -> None:
    cluster = ProcessCluster(RAFTKV, tmp_path, 2)
    try:
        serving, other = cluster.members
        port = free_port()
        other.once = (f"--listen-client-http-urls=http://127.0.0.1:{port}",)
        cluster.start()
        browser.open(serving.endpoint, "#/leases")
        script = "import('./console/cluster.js').then((module) => arguments[0](module.state.others[0]?.url ?? ''))"
        wait_until("the page knows the port", lambda: f":{port}/" in browser.driver.execute_async_script(script))
        serving.kill9()
        browser.continue_on(other.name, f"127.0.0.1:{port}")
        browser.click("Overview")
        wait_until("it is down", lambda: browser.texts(".is-down th") == [serving.name])
    finally:
        cluster.end()


def test_a_user_who_is_not_root_gets_links_to_the_other_members(browser: Browser) -> None:
    with Cluster(2, auth=True) as cluster:
        with cluster.client(timeout=PATIENCE_S) as root:
            root.auth.add_user("ann", "secret")
        serving, other = cluster.members
        browser.open(serving.endpoint)
        browser.wait_for("This cluster requires you to log in.")
        browser.log_in("ann", "secret")
        browser.wait_for("None of your roles lets you read a key.")  # the login has finished
        wait_until_others_are_known(browser)
        serving.kill()
        wait_for_links(browser, other)
        assert browser.texts("#outage h1") == [NOT_RESPONDING]


def test_a_login_to_a_dead_member_shows_links_to_the_others_at_once(browser: Browser) -> None:
    with Cluster(2, auth=True) as cluster:
        serving, other = cluster.members
        browser.open(serving.endpoint)
        browser.wait_for("This cluster requires you to log in.")
        wait_until_others_are_known(browser)
        with without_polls(browser):  # only the login can notice the outage
            serving.kill()
            browser.log_in("root", "secret")
            wait_for_links(browser, other)
            assert browser.texts("#outage h1") == [NOT_RESPONDING]


@pytest.mark.parametrize("flag", ["--console=read-only", "--console=off", "--enable-grpc-gateway=false"])
def test_serve_logs_the_url_of_a_console_that_works(flag: str, tmp_path: Path) -> None:
    server = Server(RAFTKV, tmp_path, (flag,))
    server.start()
    try:
        server.terminate()
        urls = re.findall(r"http://[\d.:]+/console", server.log_text())
        assert urls == ([f"http://{server.endpoint}/console"] if flag == "--console=read-only" else [])
    finally:
        server.stop()
