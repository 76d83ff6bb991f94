"""In a real browser, pages of other sites get nothing from a member, and the console works wherever it is opened.

The browser resolves every name below .test to this machine, which is what DNS rebinding achieves.
"""

from __future__ import annotations

import ssl
from collections.abc import Callable, Iterator
from contextlib import ExitStack
from http.server import BaseHTTPRequestHandler
from pathlib import Path

import pytest

from raftkv.client import Client
from tests.e2e.console.browser_support import Browser, url_of
from tests.e2e.console.reverse_proxy import PREFIX, proxy
from tests.support.certificates import Authority
from tests.support.http_server import serving
from tests.support.patience import PATIENCE_S
from tests.support.processes import RAFTKV, Server, free_port

Start = Callable[..., Server]

_CALLS = """
    const url = arguments[0], body = JSON.stringify({ key: "AA==", range_end: "AA==" });
    const text = (path, options) => fetch(url + path, options).then((response) => response.text(), () => "failed");
    const socket = (path) => new Promise((resolve) => {
      const opened = new WebSocket(url.replace("http", "ws") + path);
      opened.onopen = () => opened.send(body);
      opened.onmessage = (message) => resolve(message.data);
      opened.onclose = () => resolve("failed");
    });
    return (async () => ({
      metrics: await text("/metrics", { headers: { "user-agent": "curl/8", "accept-language": "" } }),
      read: await text("/v3/kv/range", { method: "POST", body }),
      json: await text("/v3/kv/range", { method: "POST", body, headers: { "content-type": "application/json" } }),
      socket: await socket("/v3/kv/range"),
      grpc: await text("/etcdserverpb.KV/DeleteRange", {
        method: "POST",
        headers: { "content-type": "application/grpc" },
        body: new Uint8Array([0, 0, 0, 0, 6, 10, 1, 0, 18, 1, 0]),
      }),
      blind_delete: await text("/v3/kv/deleterange", { method: "POST", body, mode: "no-cors" }),
    }))();
"""
_SECRET, _ENCODED = "hunter2", "aHVudGVyMg=="


class _EmptyPage(BaseHTTPRequestHandler):
    def do_GET(self) -> None:
        self.send_response(200)
        self.send_header("content-type", "text/html")
        self.end_headers()


@pytest.fixture(scope="module")
def site() -> Iterator[str]:
    """The origin of another site."""
    with serving(_EmptyPage) as url:
        yield url.replace("127.0.0.1", "other.test")


@pytest.fixture
def start(tmp_path: Path) -> Iterator[Start]:
    """Starts a member that holds a secret."""
    with ExitStack() as stack:

        def started(*flags: str) -> Server:
            server = Server(RAFTKV, tmp_path / "member", flags)
            stack.callback(server.stop)
            with Client(server.start().endpoint, timeout=PATIENCE_S) as client:
                client.put("password", _SECRET)
            return server

        yield started


def call_from(browser: Browser, page: str, url: str) -> dict[str, str]:
    """Tries to read and to delete all keys in every way. Returns what the page got to see."""
    browser.driver.get(page)
    return dict(browser.driver.execute_script(_CALLS, url))


def holds_secret(member: Server) -> bool:
    with Client(member.endpoint, timeout=PATIENCE_S) as client:
        return client.get("password") is not None


def shows_secret(browser: Browser, address: str, scheme: str = "http") -> None:
    browser.open(address, url_of("password"), scheme=scheme)
    browser.wait_for(_SECRET)


@pytest.mark.parametrize("flags", [(), ("--cors=https://ui.test",)], ids=["by default", "another origin allowed"])
def test_a_page_of_another_site_gets_nothing(browser: Browser, start: Start, site: str, flags: tuple[str]) -> None:
    member = start(*flags)
    assert set(call_from(browser, site, member.client_url).values()) == {"failed", ""}
    assert holds_secret(member)
    member.wait_logged("rejected HTTP request from a foreign origin")  # so it was not the browser that stopped them


def test_a_page_gets_nothing_under_its_own_name(browser: Browser, start: Start) -> None:
    member = start()
    rebound = f"http://other.test:{member.client_port}"
    seen = call_from(browser, rebound, rebound)
    assert seen.pop("socket") == "failed"
    assert all("--host-whitelist" in text for text in seen.values()), seen
    assert holds_secret(member)


def test_with_tls_and_http2_only_the_console_gets_in(browser: Browser, site: str, tmp_path: Path) -> None:
    pair, port = Authority(tmp_path / "pki").server(), free_port()
    member = Server(RAFTKV, tmp_path / "tls", [f"--cert-file={pair.cert}", f"--key-file={pair.key}"])
    member.client_url = f"{member.client_url},https://127.0.0.1:{port}"
    try:
        with Client(member.start().endpoint, timeout=PATIENCE_S) as client:
            client.put("password", _SECRET)
        assert set(call_from(browser, site, f"https://kv.test:{port}").values()) == {"failed", ""}
        member.wait_logged("rejected HTTP request from a foreign origin")
        shows_secret(browser, f"kv.test:{port}", "https")
        assert browser.driver.execute_script("return performance.getEntries()[0].nextHopProtocol") == "h2"
    finally:
        member.stop()


@pytest.mark.parametrize("is_named", [True, False], ids=["by name", "all"])
def test_cors_lets_a_page_in(browser: Browser, start: Start, site: str, is_named: bool) -> None:
    member = start(f"--cors={site if is_named else '*'}")
    seen = call_from(browser, site, member.client_url)
    assert all(_ENCODED in seen[way] for way in ("read", "json", "socket")), seen
    assert not holds_secret(member)


def test_the_console_works_under_every_name_of_the_member(browser: Browser, start: Start) -> None:
    """The advertised port is another one, as with a published port or `kubectl port-forward`."""
    member = start("--advertise-client-urls=http://db1.test:2379", "--host-whitelist=alias.test")
    for host in ("127.0.0.1", "localhost", "db1.test", "alias.test"):
        shows_secret(browser, f"{host}:{member.client_port}")


@pytest.mark.parametrize("keeps_host", [True, False], ids=["host kept", "host replaced"])
def test_the_console_works_behind_a_proxy_with_tls(
    browser: Browser, start: Start, tmp_path: Path, keeps_host: bool
) -> None:
    pair, tls = Authority(tmp_path / "pki").server(), ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    tls.load_cert_chain(pair.cert, pair.key)
    with proxy(start().endpoint, keeps_host=keeps_host, tls=tls) as url:
        shows_secret(browser, url.replace("https://127.0.0.1", "proxy.test") + PREFIX, "https")


def test_a_proxy_without_tls_needs_its_name_in_the_whitelist(browser: Browser, start: Start) -> None:
    with proxy(start("--host-whitelist=proxy.test").endpoint, keeps_host=True) as url:
        shows_secret(browser, url.replace("http://127.0.0.1", "proxy.test") + PREFIX)
        browser.driver.get(url.replace("127.0.0.1", "other.test") + f"{PREFIX}/console")
        browser.wait_for("--host-whitelist")


def test_a_proxy_that_replaces_the_host_needs_its_origin_in_cors(browser: Browser, start: Start) -> None:
    """Without TLS, the member cannot tell the console from a page that has pointed its name at the proxy."""
    port = free_port()
    with proxy(f"127.0.0.1:{port}", keeps_host=False) as url:
        allowed, rebound = (url.replace("127.0.0.1", name) for name in ("proxy.test", "other.test"))
        start(f"--cors={allowed}", f"--listen-client-http-urls=http://127.0.0.1:{port}")
        assert "--cors" in call_from(browser, f"{rebound}{PREFIX}/version", f"{rebound}{PREFIX}")["read"]
        shows_secret(browser, allowed.removeprefix("http://") + PREFIX)
