"""The HTTP pages on a node that can be made to fail: probes (10.3, 10.4), CORS (H-10), the rest."""

import json
import re
from types import SimpleNamespace
from typing import Any, NamedTuple

import pytest

from raftkv.api.http.health import HealthPages
from raftkv.api.http.router import Pages
from raftkv.raft.progress import ProgressState
from raftkv.raft.rawnode import PeerStatus
from raftkv.raft.types import Role
from raftkv.rpc.http_exchange import HttpExchange
from raftkv.rpc.http_guard import Guard
from raftkv.server.conditions import Condition
from raftkv.server.errors import RequestTimedOut
from raftkv.state.apply.alarms import CORRUPT, NOSPACE
from tests.support.health_node import HealthNode

ALL = Guard(origins=("*",))


class Response(NamedTuple):
    status: int
    headers: dict[str, str]
    body: bytes


def fetch(
    node: HealthNode, target: str, method: str = "GET", guard: Guard = ALL, probe: bool = False, **headers: str
) -> list[Response]:
    """The responses so far: none while the page is waiting."""
    responses: list[Response] = []

    def respond(status: int, fields: Any, body: bytes) -> None:
        responses.append(Response(status, dict(fields), body))

    exchange = HttpExchange(method, target, list(headers.items()), b"", "", None, respond)
    pages = Pages(node, guard, HealthPages(node).pages())  # what the pages use of a Node
    (pages.handle_probe if probe else pages.handle)(exchange)
    return responses


def reply(node: HealthNode, target: str) -> tuple[int, bytes]:
    [response] = fetch(node, target)
    return response.status, response.body


READY = b"[+]data_corruption ok\n[+]serializable_read ok\n[+]linearizable_read ok\n[+]non_learner ok\nok\n"


@pytest.mark.parametrize(
    ("target", "body"),
    [
        ("/livez", b"ok\n"),
        ("/readyz", b"ok\n"),
        ("//readyz", b"ok\n"),
        ("http://host:1//livez?verbose", b"[+]serializable_read ok\nok\n"),
        ("/livez?verbose", b"[+]serializable_read ok\nok\n"),
        ("/readyz?verbose=false", READY),
        ("/readyz/non_learner?verbose", b"[+]non_learner ok\nok\n"),
        ("/livez/serializable_read", b"ok\n"),
        ("/livez?verbose&exclude=serializable_read", b"ok\n"),
        ("/readyz?verbose&exclude=linearizable_read&exclude=data_corruption&exclude=other",
         b"[+]serializable_read ok\n[+]non_learner ok\nok\n"),
        # H-53: a sub-path is its one check.
        ("/readyz/non_learner?verbose&exclude=non_learner", b"[+]non_learner ok\nok\n"),
    ],
)  # fmt: skip
def test_probe_of_a_healthy_member(target: str, body: bytes) -> None:
    """H-50 to H-53."""
    assert reply(HealthNode(), target) == (200, body)


def test_probe_headers() -> None:
    """H-56."""
    [response] = fetch(HealthNode(), "/readyz", probe=True)
    assert response.headers == {
        "content-type": "text/plain; charset=utf-8",
        "x-content-type-options": "nosniff",
    }


def test_stalled_disk_fails_every_probe_immediately() -> None:
    node = HealthNode()
    node.conditions.set(Condition.STALLED, True, "stalled")
    node.hold_reads, node.leader_id = True, 0
    assert reply(node, "/livez") == (503, b"[-]serializable_read failed: stalled\n")
    assert reply(node, "/readyz/linearizable_read") == (503, b"[-]linearizable_read failed: stalled\n")
    for target in ("/health", "/health?serializable=true"):
        assert reply(node, target) == (503, b'{"health":"false","reason":"RANGE ERROR:stalled"}\n')
    assert reply(node, "/livez?exclude=serializable_read") == (200, b"ok\n")


def test_without_quorum() -> None:
    """H-55: the member is live, but not ready. H-51: a failure lists every check, even without `verbose`."""
    node = HealthNode()
    node.index_error = RequestTimedOut()
    assert reply(node, "/livez") == (200, b"ok\n")
    status, body = reply(node, "/readyz")
    assert status == 503
    assert body.splitlines() == [
        b"[+]data_corruption ok",
        b"[+]serializable_read ok",
        b"[-]linearizable_read failed: etcdserver: request timed out",
        b"[+]non_learner ok",
    ]
    assert reply(node, "/readyz?exclude=linearizable_read") == (200, b"ok\n")


@pytest.mark.parametrize("target", ["/health", "/readyz"])
def test_a_probe_waits_no_longer_than_the_request_timeout(target: str) -> None:
    """H-46: a read that has to wait for the previous round may take twice as long."""
    node = HealthNode()
    node.hold_reads = True
    responses = fetch(node, target)
    assert (node.loop.delays, responses) == ([7.0], [])
    node.loop.advance(7.0)
    assert [each.status for each in responses] == [503]
    assert b"etcdserver: request timed out" in responses[0].body
    read, context = node.waiting.pop()
    read(context, None)
    assert len(responses) == 1, "it is too late"


def test_completed_probe_cancels_its_timer() -> None:
    node = HealthNode()
    assert reply(node, "/readyz")[0] == 200
    assert node.loop.idle


def test_corrupt_data() -> None:
    """H-54."""
    node = HealthNode()
    node.raised = [NOSPACE]
    assert reply(node, "/readyz") == (200, b"ok\n")
    node.raised = [NOSPACE, CORRUPT]
    assert reply(node, "/livez") == (200, b"ok\n")
    assert reply(node, "/readyz/data_corruption") == (
        503,
        b"[-]data_corruption failed: alarm activated: CORRUPT\n",
    )


def test_learner() -> None:
    node = HealthNode()
    node.is_learner = True
    assert reply(node, "/readyz/non_learner") == (
        503,
        b"[-]non_learner failed: not supported for learner\n",
    )


def test_store_that_cannot_be_read() -> None:
    node = HealthNode()
    node.read_error = OSError("bad disk")
    assert reply(node, "/livez") == (503, b"[-]serializable_read failed: bad disk\n")
    assert reply(node, "/health") == (503, b'{"health":"false","reason":"RANGE ERROR:bad disk"}\n')


def test_probe_waits_for_the_read() -> None:
    node = HealthNode()
    node.hold_reads = True
    responses = fetch(node, "/readyz")
    assert not responses
    read, context = node.waiting.pop()
    read(context, None)
    assert [(response.status, response.body) for response in responses] == [(200, b"ok\n")]


def test_health() -> None:
    """H-40 to H-43."""
    node = HealthNode()
    healthy = (200, b'{"health":"true","reason":""}')
    assert reply(node, "/health") == healthy
    node.leader_id = 0
    assert reply(node, "/health") == (503, b'{"health":"false","reason":"RAFT NO LEADER"}\n')
    assert reply(node, "/health?serializable=1")[0] == 503
    assert reply(node, "/health?serializable=true") == healthy
    node.raised = [NOSPACE]
    assert reply(node, "/health") == (503, b'{"health":"false","reason":"ALARM NOSPACE"}\n')
    assert reply(node, "/health?exclude=NOSPACE&serializable=true") == healthy


@pytest.mark.parametrize("target", ["/health", "/livez", "/readyz/non_learner", "/version", "/debug/vars"])
@pytest.mark.parametrize("method", ["POST", "PUT", "DELETE"])
def test_pages_are_read_only(target: str, method: str) -> None:
    """H-44, H-56, H-60."""
    [response] = fetch(HealthNode(), target, method)
    assert (response.status, response.headers["allow"]) == (405, "GET")


@pytest.mark.parametrize("target", ["/health", "/livez", "/readyz", "/readyz/non_learner", "/version"])
@pytest.mark.parametrize("probe", [True, False])
def test_head_is_served_like_get(target: str, probe: bool) -> None:
    """Load balancers probe with HEAD. etcd returns 405."""
    if probe and target == "/version":
        return
    assert fetch(HealthNode(), target, "HEAD", probe=probe) == fetch(HealthNode(), target, probe=probe)


@pytest.mark.parametrize("target", ["/", "/livez/", "/livez/non_learner", "/metricsx", "/v3/kv/range"])
def test_other_paths_are_404(target: str) -> None:
    """H-07."""
    assert reply(HealthNode(), target) == (404, b"404 page not found\n")


def test_probes_have_no_version() -> None:
    """H-08: the metrics URLs serve the health pages only."""
    assert fetch(HealthNode(), "/version")[0].status == 200
    assert fetch(HealthNode(), "/version", probe=True)[0].status == 404


CORS = {
    "access-control-allow-methods": "POST, GET, OPTIONS, PUT, DELETE",
    "access-control-allow-headers": "accept, content-type, authorization",
}


def cors_headers(response: Response) -> dict[str, str]:
    return {name: value for name, value in response.headers.items() if name.startswith("access-control-")}


def test_every_origin() -> None:
    """H-10: also without an Origin header, and on errors."""
    for target in ("/version", "/livez", "/nothing"):
        [response] = fetch(HealthNode(), target)
        assert cors_headers(response) == CORS | {"access-control-allow-origin": "*"}


def test_named_origins() -> None:
    guard = Guard(origins=("https://ui.example",))
    [allowed] = fetch(HealthNode(), "/version", guard=guard, origin="https://ui.example")
    assert cors_headers(allowed) == CORS | {"access-control-allow-origin": "https://ui.example"}
    [own] = fetch(HealthNode(), "/version", guard=guard, origin="http://localhost:2379", host="localhost:2379")
    [none] = fetch(HealthNode(), "/version", guard=guard)
    for response in (own, none):
        assert (response.status, cors_headers(response)) == (200, {})


def test_options() -> None:
    """H-10."""
    [response] = fetch(HealthNode(), "/anything", "OPTIONS")
    assert (response.status, response.body) == (200, b"")
    assert cors_headers(response)["access-control-allow-origin"] == "*"


# --- the console ------------------------------------------------------------------------------------------------------


def test_the_console_loads_nothing_from_elsewhere() -> None:
    (page,) = fetch(HealthNode(), "/console")
    assert page.status == 200
    policy = page.headers["content-security-policy"]
    assert policy.startswith("default-src 'none'; script-src 'self';")
    assert "unsafe" not in policy
    text = page.body.decode()
    links = re.findall(r'(?:src|href)="([^"#]+)"', text)
    assert links
    for link in links:
        (file,) = fetch(HealthNode(), f"/{link}")
        assert file.status == 200
        assert file.headers["x-content-type-options"] == "nosniff"
        (again,) = fetch(HealthNode(), f"/{link}", **{"if-none-match": file.headers["etag"]})
        assert (again.status, again.body) == (304, b"")


BROWSER: dict[str, Any] = {"accept": "text/html,*/*;q=0.8", "upgrade-insecure-requests": "1"}


def test_root_leads_a_browser_to_the_console() -> None:
    (response,) = fetch(HealthNode(), "/", **BROWSER)
    assert (response.status, response.headers["location"]) == (302, "console")


@pytest.mark.parametrize("method", ["GET", "HEAD", "POST", "DELETE"])
@pytest.mark.parametrize("accept", ["*/*", "application/json", "text/html, image/gif, image/jpeg, */*; q=.2"])
def test_root_is_not_found_for_programs(method: str, accept: str) -> None:
    assert fetch(HealthNode(), "/", method, accept=accept) == fetch(HealthNode(), "/nothing", method)


def test_console_can_be_disabled() -> None:
    node = HealthNode()
    node.config.console = "off"
    assert fetch(node, "/console")[0].status == 404
    assert fetch(node, "/", **BROWSER)[0].status == 404
    assert fetch(node, "/console/main.js")[0].status == 404
    node.config.console = "read-write"
    assert json.loads(fetch(node, "/console/settings.json")[0].body) == {"may_write": True, "has_gateway": True}


class Gateway:
    def __init__(self) -> None:
        self.requests: list[tuple[str, Any]] = []

    def handle(self, exchange: HttpExchange, headers: Any) -> None:
        self.requests.append((exchange.target, dict(headers)))


def pages_of(node: Any) -> Pages:
    return Pages(node, ALL, {})


def request(
    pages: Pages, target: str, method: str = "POST", *, probe: bool = False, gateway: Any = None, **headers: str
) -> list[Any]:
    responses: list[Any] = []
    exchange = HttpExchange(
        method, target, list(headers.items()), b"", "", None, lambda *response: responses.append(response)
    )
    if probe:
        pages.handle_probe(exchange)
    else:
        pages.handle(exchange, gateway)
    return responses


@pytest.mark.parametrize("target", ["/v3/kv/put", "/v3beta/kv/put", "/v3/"])
def test_the_gateway_serves_its_paths_if_it_is_enabled(target: str) -> None:
    """H-20: without it its paths are unknown. H-08: the metrics URLs never serve it."""
    pages = pages_of(HealthNode())
    [(status, _, _)] = request(pages, target)
    assert status == 404
    gateway: Any = Gateway()
    assert request(pages, target, gateway=gateway) == []
    [(requests, headers)] = gateway.requests
    assert (requests, headers["access-control-allow-origin"]) == (target, "*")
    [(status, _, _)] = request(pages, target, probe=True, gateway=gateway)
    assert status == 404


def test_a_preflight_does_not_reach_the_gateway() -> None:
    """H-10."""
    gateway: Any = Gateway()
    [(status, headers, body)] = request(pages_of(HealthNode()), "/v3/kv/put", "OPTIONS", gateway=gateway)
    assert (status, body) == (200, b"")
    assert dict(headers)["access-control-allow-methods"] == "POST, GET, OPTIONS, PUT, DELETE"
    assert gateway.requests == []


def test_debug_vars_shows_raft_status() -> None:
    """H-62."""
    node: Any = HealthNode()
    progress = PeerStatus(
        match=7, next=8, state=ProgressState.REPLICATE, is_learner=False, recent_active=True, inflight_msgs=0,
        inflight_bytes=0,
    )  # fmt: skip
    node.raft_status = lambda: SimpleNamespace(
        id=0xAB, term=3, vote=0xAB, committed=7, lead=0xAB, role=Role.LEADER, applied=6, progress={0xCD: progress},
        lead_transferee=0,
    )  # fmt: skip
    [response] = fetch(node, "/debug/vars")
    page = json.loads(response.body)
    assert response.headers["content-type"] == "application/json; charset=utf-8"
    assert page.pop("file_descriptor_limit") > 0
    assert page == {
        "raft.status": {
            "id": "ab",
            "term": 3,
            "vote": "ab",
            "commit": 7,
            "lead": "ab",
            "raftState": "StateLeader",
            "applied": 6,
            "progress": {"cd": {"match": 7, "next": 8, "state": "StateReplicate"}},
            "leadtransferee": "0",
        }
    }


@pytest.mark.parametrize("target", ["/debug/pprof/", "/debug/pprof/heap", "/debug/requests", "/debug/events"])
def test_go_runtime_endpoints_are_404(target: str) -> None:
    """H-63, H-64."""
    assert fetch(HealthNode(), target)[0].status == 404


def test_every_role_and_state_has_its_name() -> None:
    from raftkv.api.http import debug_vars

    assert set(debug_vars._ROLES) == set(Role)
    assert set(debug_vars._PROGRESS) == set(ProgressState)


def test_checks_are_counted() -> None:
    """H-57: every run of a check, and the latest result."""
    node: Any = HealthNode()
    health = HealthPages(node)
    pages = Pages(node, ALL, health.pages())

    def counts(kind: str, name: str) -> tuple[int, int, int]:
        count = health.check_counts[kind, name]
        return count.passed, count.passes, count.failed

    assert set(health.check_counts) == {
        ("livez", "serializable_read"),
        ("readyz", "data_corruption"),
        ("readyz", "serializable_read"),
        ("readyz", "linearizable_read"),
        ("readyz", "non_learner"),
    }
    assert counts("readyz", "linearizable_read") == (0, 0, 0)
    request(pages, "/readyz", "GET")
    request(pages, "/readyz/linearizable_read", "GET", probe=True)
    assert counts("readyz", "linearizable_read") == (1, 2, 0)
    assert counts("readyz", "serializable_read") == (1, 1, 0)
    assert counts("livez", "serializable_read") == (0, 0, 0)
    node.index_error = RequestTimedOut()
    request(pages, "/readyz", "GET")
    request(pages, "/readyz?exclude=linearizable_read", "GET")
    assert counts("readyz", "linearizable_read") == (0, 2, 1)
    assert counts("readyz", "serializable_read") == (1, 3, 0)
