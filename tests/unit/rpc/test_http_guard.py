"""Which HTTP requests may run (H-09, H-10). The headers are those that the named browsers and programs send."""

import pytest

from raftkv.rpc.http_guard import Guard, Objection

FOREIGN, UNKNOWN = Objection.FOREIGN_ORIGIN, Objection.UNKNOWN_HOST
BROWSER = {"user-agent": "Mozilla/5.0 (X11; Linux x86_64) Chrome/156.0.0.0", "accept-language": "en-US,en;q=0.9"}
SOCKET = {"upgrade": "websocket"}
DEFAULT = Guard(own_names=["db1.example"])


def objection(method: str, headers: dict[str, str], guard: Guard = DEFAULT, **facts: bool) -> Objection | None:
    return guard.objection(method, headers.get, **facts)


def from_own_page(host: str) -> dict[str, str]:
    return BROWSER | {"host": host, "origin": f"http://{host}"}


@pytest.mark.parametrize("origin", ["http://other.example", "http://localhost:8000", "http://localhost", "null", ""])
@pytest.mark.parametrize("more", [{}, BROWSER, SOCKET, BROWSER | SOCKET, {"sec-fetch-site": "same-site"}])
@pytest.mark.parametrize("facts", [{}, {"is_tls": True}, {"needs_login": True}])
def test_a_foreign_origin_is_rejected(origin: str, more: dict[str, str], facts: dict[str, bool]) -> None:
    for method in ("GET", "POST", "OPTIONS"):
        assert objection(method, {"host": "localhost:2379", "origin": origin, **more}, **facts) is FOREIGN


@pytest.mark.parametrize("more", [{}, SOCKET, {"sec-fetch-site": "cross-site"}])
def test_a_plaintext_page_is_foreign_to_the_same_name_with_tls(more: dict[str, str]) -> None:
    assert objection("GET", from_own_page("db1.example") | more, is_tls=True) is FOREIGN


@pytest.mark.parametrize(
    "host", ["127.0.0.1:2379", "10.1.2.3", "[::1]:2379", "localhost:1", "kv.localhost", "db1.example", "db1.example.:1"]
)
def test_a_browser_may_use_the_names_of_the_server(host: str) -> None:
    assert objection("POST", from_own_page(host)) is None
    assert objection("GET", BROWSER | {"host": host}) is None


@pytest.mark.parametrize(
    "host", ["other.example:2379", "127.0.0.1.other.example", "localhost.other.example", "notlocalhost", "[", ""]
)
def test_a_browser_may_use_no_other_name(host: str) -> None:
    assert objection("POST", from_own_page(host)) is UNKNOWN
    assert objection("GET", from_own_page(host) | SOCKET) is UNKNOWN
    assert objection("GET", BROWSER | {"host": host}) is UNKNOWN


@pytest.mark.parametrize("chosen", [{}, {"user-agent": "curl/8"}, {"sec-fetch-site": "same-origin"}])
def test_no_header_gets_the_post_of_a_rebound_page_in(chosen: dict[str, str]) -> None:
    assert objection("POST", {"host": "other.example", "origin": "http://other.example", **chosen}) is UNKNOWN


def test_with_tls_or_a_login_a_browser_may_use_any_name() -> None:
    assert objection("POST", from_own_page("kv.example"), needs_login=True) is None
    assert objection("POST", from_own_page("kv.example") | {"origin": "https://kv.example"}, is_tls=True) is None


@pytest.mark.parametrize("host", ["kv.example", "upstream:2379"], ids=["host kept", "host replaced"])
def test_a_proxy_may_end_tls(host: str) -> None:
    assert objection("GET", BROWSER | {"host": host, "sec-fetch-site": "none"}) is None
    call = BROWSER | {"host": host, "origin": "https://kv.example", "sec-fetch-site": "same-origin"}
    assert objection("POST", call) is None


@pytest.mark.parametrize(
    "headers",
    [
        pytest.param({}, id="http.client"),
        pytest.param({"user-agent": "kube-probe/1.35"}, id="kubelet"),
        pytest.param({"user-agent": "node", "accept-language": "*", "sec-fetch-mode": "cors"}, id="Node.js"),
        pytest.param({"user-agent": "Mozilla/5.0 (Windows NT 10.0; en-US) PowerShell/7.5.0"}, id="PowerShell"),
        pytest.param({"user-agent": "Mozilla/5.0", "accept-language": "en-US,*"}, id="Qt"),
        pytest.param(SOCKET | {"origin": "http://service:2379"}, id="websocket-client"),
        pytest.param(SOCKET | {"origin": "ws://service:2379"}, id="the URL of the socket as its origin"),
        pytest.param(SOCKET | {"origin": "http://localhost/"}, id="golang.org/x/net/websocket"),
    ],
)
def test_a_program_may_use_any_name(headers: dict[str, str]) -> None:
    for method in ("GET", "POST"):
        assert objection(method, {"host": "service:2379", **headers}) is None


def test_a_strict_check_binds_programs_and_ignores_the_login() -> None:
    guard = Guard(hosts=["KV.example"])
    for host, expected in [("kv.EXAMPLE:2379", None), ("10.1.2.3:2379", None), ("other.example", UNKNOWN)]:
        assert objection("POST", {"host": host}, guard, is_strict=True, needs_login=True) is expected
    assert objection("POST", {"host": "other.example"}, guard, is_strict=True, is_tls=True) is None


@pytest.mark.parametrize("entry", ["https://UI.example", "*"])
def test_allowed_origins(entry: str) -> None:
    guard, call = Guard(origins=[entry]), BROWSER | {"host": "localhost", "origin": "https://ui.example"}
    assert objection("POST", call, guard) is None
    assert objection("POST", from_own_page("localhost"), guard) is None
    assert objection("POST", call | {"host": "other.example"}, guard) is UNKNOWN


@pytest.mark.parametrize("entry", ["kv.example", "*"])
def test_allowed_hosts(entry: str) -> None:
    guard = Guard(hosts=[entry])
    assert objection("POST", from_own_page("kv.example"), guard) is None
    assert objection("POST", from_own_page("kv.example") | {"origin": "http://other.example"}, guard) is FOREIGN
