"""A real Prometheus scrapes a real cluster: every query of the dashboard, the rules and etcd's mixin returns data."""

from __future__ import annotations

import itertools
import re
import threading
import tomllib
from collections.abc import Iterator
from datetime import timedelta
from pathlib import Path
from typing import Any

import pytest

from raftkv.pb import quota_pb2, rpc_pb2
from raftkv.system.certificates import create_ca
from tests.e2e.deploy.prometheus_support import JOB, Prometheus, alerts, dashboard_queries, panels, records, tool
from tests.support.backup_service import Backup
from tests.support.cluster import Cluster, Member
from tests.support.elections import STABLE_LEADER
from tests.support.grpc_calls import Calls, connect
from tests.support.manual import blocks, section
from tests.support.patience import PATIENCE_S
from tests.support.processes import RAFTKV
from tests.support.waiting import wait_until

pytestmark = pytest.mark.slow  # starts three members

WINDOW = "15s"
"""The range of rate(). Prometheus scrapes every two seconds here."""
MIXIN = Path(__file__).with_name("mixin_queries.toml")
ACTIVE_ALARMS = "count by (alarm_type) (etcd_debugging_server_alarms == 1)"
POD = b"/registry/pods/default/web"
OF_CLOSED_PORTS = "instance_cause:raftkv_peer_not_serving:unscraped"
"""This series exists only while a member is out. `test_not_serving.py` fires its alerts with real members."""
OF_INSTALLS = "job:cluster:installing"
"""And this one only before a cluster's first start, as in `tests/e2e/alerts/test_chart.py`."""


class Load:
    """One client of one member that does a little of everything."""

    def __init__(self, member: Member) -> None:
        self._member = member
        self._stopping = threading.Event()
        self._thread = threading.Thread(target=self._run)
        self._error: BaseException | None = None

    def __enter__(self) -> Load:
        self._thread.start()
        return self

    def __exit__(self, *_exception: object) -> None:
        self._stopping.set()
        self._thread.join()
        assert self._error is None, self._error

    def _run(self) -> None:
        try:
            with connect(self._member.endpoint) as channel:
                self._work(Calls(channel))
        except BaseException as error:
            self._error = error

    def _work(self, calls: Calls) -> None:
        lease = calls.Lease.LeaseGrant(rpc_pb2.LeaseGrantRequest(TTL=3600), timeout=PATIENCE_S).ID
        watching = calls.Watch.Watch(self._until_stopped(watch_request()))
        keeping = calls.Lease.LeaseKeepAlive(self._until_stopped(rpc_pb2.LeaseKeepAliveRequest(ID=lease)))
        assert next(watching).created
        assert next(keeping).TTL == 3600
        assert list(calls.Maintenance.Snapshot(rpc_pb2.SnapshotRequest(), timeout=60))
        pods = rpc_pb2.RangeRequest(key=b"/registry/pods/", range_end=b"/registry/pods0")
        for number in itertools.count():
            if self._stopping.wait(0.01):
                break
            put = rpc_pb2.PutRequest(key=b"%s-%d" % (POD, number % 50), value=b"v" * 300, lease=lease)
            written = calls.KV.Put(put, timeout=PATIENCE_S).header.revision
            calls.KV.Range(rpc_pb2.RangeRequest(key=put.key), timeout=PATIENCE_S)
            if number % 50 == 49:
                list(calls.KV.RangeStream(pods, timeout=PATIENCE_S))
                calls.KV.Compact(rpc_pb2.CompactionRequest(revision=written), timeout=PATIENCE_S)
        for stream in (watching, keeping):
            stream.cancel()

    def _until_stopped(self, request: Any) -> Iterator[Any]:
        yield request
        self._stopping.wait()


def watch_request() -> Any:
    create = rpc_pb2.WatchCreateRequest(key=b"/registry/pods/", range_end=b"/registry/pods0")
    return rpc_pb2.WatchRequest(create_request=create)


@pytest.fixture(scope="module")
def prometheus(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Prometheus]:
    tool("prometheus")  # skip before starting a cluster
    directory = tmp_path_factory.mktemp("prometheus")
    (directory / "ca.pem").write_bytes(create_ca("ca", timedelta(days=365)).cert_pem)
    with_ca = ["--auto-tls", f"--trusted-ca-file={directory}/ca.pem"]
    cluster = Cluster(RAFTKV, directory, 3, [STABLE_LEADER, "--metrics=extensive", "--peer-auto-tls", *with_ca])
    for member in cluster.members:  # so that there are handshakes and certificates to show
        member.peer_url = member.peer_url.replace("http://", "https://")
        member.once = (f"--listen-client-urls={member.client_url},https://127.0.0.1:0",)
    cluster.use_initial_cluster(cluster.members)
    members = {member.name: member.endpoint for member in cluster.members}
    target = directory / "backup"
    target.mkdir()
    backup = Backup(str(target), ",".join(members.values()), directory)
    server = Prometheus(directory, members, backup.address)
    try:
        cluster.start()
        backup.start()
        server.start()
        set_quota(cluster.leader())
        show_alarms(cluster, server)
        with Load(cluster.leader()):
            yield server
    finally:
        server.stop()
        backup.kill()
        cluster.discard()


def set_quota(member: Member) -> None:
    request = quota_pb2.QuotaSetRequest(prefix=b"/registry/pods/", max_bytes=1 << 30, max_keys=10_000)
    with connect(member.endpoint) as channel:
        call = channel.unary_unary("/raftkvpb.Quota/Set")
        wait_until("the cluster supports quotas", lambda: call(request.SerializeToString(), timeout=PATIENCE_S))


def show_alarms(cluster: Cluster, prometheus: Prometheus) -> None:
    """Raises each alarm and clears it once it has been scraped, so that its series exists with the value 0."""
    leader = cluster.leader()
    request = rpc_pb2.AlarmRequest
    with connect(leader.endpoint) as channel:
        alarm = Calls(channel).Maintenance.Alarm
        for kind in (rpc_pb2.NOSPACE, rpc_pb2.CORRUPT):
            alarm(request(action=request.ACTIVATE, memberID=leader.id, alarm=kind), timeout=PATIENCE_S)
        wait_until("both alarms are seen", lambda: len(prometheus.values(ACTIVE_ALARMS)) == 2)
        for kind in (rpc_pb2.CORRUPT, rpc_pb2.NOSPACE):
            alarm(request(action=request.DEACTIVATE, memberID=leader.id, alarm=kind), timeout=PATIENCE_S)
        wait_until("both are cleared", lambda: not prometheus.values(ACTIVE_ALARMS))


def check_all(prometheus: Prometheus, queries: dict[str, str]) -> None:
    """Waits until every query returns at least one number."""
    left = dict(queries)

    def all_return_data() -> bool:
        for what, query in list(left.items()):
            if prometheus.values(query):
                del left[what]
        return not left

    try:
        wait_until("every query returns data", all_return_data)
    except AssertionError as timeout:
        raise AssertionError(
            "no data for:\n" + "\n".join(f"{what}: {query}" for what, query in left.items())
        ) from timeout


def test_dashboard_of_an_idle_cluster_is_full_and_not_green_once_it_stops(tmp_path: Path) -> None:
    """With default flags, as under Compose."""
    tool("prometheus")
    cluster = Cluster(RAFTKV, tmp_path)
    server = Prometheus(tmp_path, {member.name: member.endpoint for member in cluster.members})
    shown = panels(with_collapsed=False)

    def colors() -> Iterator[str]:
        for tile in (each for each in shown if each["type"] == "stat"):
            [(_, query)] = dashboard_queries(WINDOW, [tile])
            value = max((value for _, value in server.values(query)), default=-1)
            base, *steps = tile["fieldConfig"]["defaults"]["thresholds"]["steps"]
            yield [base, *(each for each in steps if each["value"] <= value)][-1]["color"]

    try:
        cluster.start()
        server.start()
        either = (" or ".join(f"({query})" for _, query in dashboard_queries(WINDOW, [each])) for each in shown)
        check_all(server, {f"{each['id']} {each['title']}": query for each, query in zip(shown, either, strict=True)})
        wait_until("tiles are green", lambda: set(colors()) == {"green", "text"})
        for member in cluster.members:
            cluster.kill9(member)
        wait_until("no tile is green", lambda: set(colors()) == {"red", "text"})
    finally:
        server.stop()
        cluster.discard()


def test_every_query_of_the_dashboard(prometheus: Prometheus) -> None:
    queries = list(dashboard_queries(WINDOW))
    assert len(queries) > 80
    assert len(dict(queries)) == len(queries), "titles and legends must be unique"
    check_all(prometheus, dict(queries))


def test_every_recording_rule_returns_data(prometheus: Prometheus) -> None:
    check_all(prometheus, {name: name for name in records() if name not in (OF_CLOSED_PORTS, OF_INSTALLS)})


def test_queries_in_the_manual_return_data(prometheus: Prometheus) -> None:
    shown = blocks("promql", section("docs/operations/health.md"))
    queries = [query for block in shown for query in re.split(r"\n(?=\S)", block)]  # continued lines are indented
    assert queries
    check_all(prometheus, {query: query for query in queries})


def test_prometheus_evaluates_every_rule_and_a_healthy_cluster_is_quiet(prometheus: Prometheus) -> None:
    def evaluated() -> list[dict[str, Any]] | None:
        found = [rule for group in prometheus.get("rules")["groups"] for rule in group["rules"]]
        return found if all(rule["health"] != "unknown" for rule in found) else None

    def firing() -> set[str]:
        return {rule["name"] for rule in evaluated() or () if rule.get("state") == "firing"}

    found = wait_until("every rule has been evaluated", evaluated)
    assert len(found) == len(alerts()) + len(records())
    assert not [rule for rule in found if rule["health"] != "ok"]
    # The alerts for the alarms that were raised at the start resolve with the next evaluation.
    assert firing() <= {"RaftkvCorrupt", "RaftkvNoSpace"}
    wait_until("nothing fires", lambda: not firing())


def mixin() -> dict[str, dict[str, Any]]:
    table: dict[str, dict[str, dict[str, Any]]] = tomllib.loads(MIXIN.read_text())
    return {f"{section} {what}": row for section, rows in table.items() for what, row in rows.items()}


def mixin_query(row: dict[str, Any]) -> str:
    where = {"job": JOB} | row.get("where", {})
    selector = "{" + ", ".join(f'{label}="{value}"' for label, value in where.items()) + "}"
    metric, by = row["metric"], ", ".join(row.get("keep", ()))
    buckets = f"rate({metric}_bucket{selector}[{WINDOW}])"
    forms = {
        "plain": f"sum by ({by}) ({metric}{selector})",
        "rate": f"sum by ({by}) (rate({metric}{selector}[{WINDOW}]))",
        "changes": f"sum by ({by}) (changes({metric}{selector}[1d]))",
        "growth": f"sum by ({by}) (increase({metric}{selector}[15m]))",
        "forecast": f"sum by ({by}) (predict_linear({metric}{selector}[4h], 14400))",
        "p99": f"histogram_quantile(0.99, sum by ({', '.join([*row.get('keep', ()), 'le'])}) ({buckets}))",
    }
    return forms[row["use"]]


def test_queries_of_etcds_mixin_return_data(prometheus: Prometheus) -> None:
    """M-01: the metrics have etcd's names, labels and types."""
    rows = mixin()
    assert len(rows) > 30
    check_all(prometheus, {what: mixin_query(row) for what, row in rows.items()})
    for what, row in rows.items():
        for labels, _ in prometheus.values(mixin_query(row)):
            assert set(labels) == set(row.get("keep", ())), what


def test_metric_values_match_the_cluster(prometheus: Prometheus) -> None:
    wait_until("all members are up", lambda: prometheus.values(f'sum(up{{job="{JOB}"}})') == [({}, 3.0)])
    wait_until("one of them leads", lambda: prometheus.values("sum(etcd_server_is_leader)") == [({}, 1.0)])
    wait_until("round trips between all pairs", lambda: len(_pairs(prometheus)) == 6)
    wait_until("puts are counted", lambda: prometheus.values("max(increase(etcd_mvcc_put_total[15s])) > 5"))


def test_fsyncs_and_links_are_recorded_by_member_name(prometheus: Prometheus) -> None:
    def named(record: str, *labels: str) -> set[tuple[str, ...]]:
        return {tuple(found[each] for each in labels) for found, _ in prometheus.values(record)}

    names = ("m0", "m1", "m2")
    links = set(itertools.permutations(names, 2))
    wait_until("fsyncs", lambda: named("member:wal_fsync_seconds:p99", "member") == {(each,) for each in names})
    wait_until("round trips", lambda: named("member:peer_rtt_seconds:p99", "member", "peer") == links)
    wait_until("links", lambda: named("member:peer_link:up == 1", "member", "peer") == links)


def _pairs(prometheus: Prometheus) -> list[Any]:
    return prometheus.values("instance_to:etcd_network_peer_round_trip_time_seconds:p99_rate5m")
