"""Patroni's use of etcd through the gateway: members, the race for the leader key, and watching it.

Started by test_python_clients.py.
"""

import threading
import time
from collections.abc import Callable
from types import ModuleType
from typing import Any

from tests.e2e.other_clients.client_driver import main
from tests.support.patience import PATIENCE_S


def store_of(dcs: ModuleType, port: int, scope: str, name: str) -> Any:
    address = {"host": f"127.0.0.1:{port}"}
    times = {"ttl": 30, "loop_wait": 10, "retry_timeout": 10}
    return dcs.get_dcs({"scope": scope, "name": name, "namespace": "/service/", "etcd3": address, **times})


def one_leads(dcs: ModuleType, port: int) -> None:
    first, second = (store_of(dcs, port, "one", name) for name in ("first", "second"))
    assert first.initialize(create_new=True, sysid="123")
    assert not second.initialize(create_new=True, sysid="456")
    assert first.set_config_value('{"ttl":30}')
    assert first.touch_member({"conn_url": "postgres://first", "state": "running", "role": "replica"})
    assert second.touch_member({"conn_url": "postgres://second", "state": "running", "role": "replica"})
    assert first.attempt_to_acquire_leader()
    assert not second.attempt_to_acquire_leader()
    # Patroni reads from a cache, which a thread fills from a watch.
    until(lambda: (seen := first.get_cluster()).leader and len(seen.members) == 2)
    cluster = first.get_cluster()
    assert cluster.initialize == "123"
    assert cluster.leader.name == "first"
    assert {member.name for member in cluster.members} == {"first", "second"}
    assert first.update_leader(cluster, 1000)
    until(lambda: second.get_cluster().status.last_lsn == 1000)
    assert first.write_sync_state("first", "second", 0)
    assert first.manual_failover("first", "second", site=None)
    assert first.delete_cluster()


def another_takes_over(dcs: ModuleType, port: int) -> None:
    first, second = (store_of(dcs, port, "two", name) for name in ("first", "second"))
    for each in (first, second):
        each.touch_member({"conn_url": "postgres://x", "state": "running", "role": "replica"})
    assert first.attempt_to_acquire_leader()
    until(lambda: second.get_cluster().leader is not None)
    leader = second.get_cluster().leader
    while second.watch(leader.version, 0.1):
        """pass  # skip the earlier changes"""
    resigning = threading.Timer(0.5, first.delete_leader, (leader,))
    resigning.start()
    assert second.watch(leader.version, PATIENCE_S), "the watch missed the deletion of the leader key"
    resigning.join()
    until(second.attempt_to_acquire_leader)
    until(lambda: (first.get_cluster().leader or leader).name == "second")


def until(condition: Callable[[], Any]) -> None:
    end = time.monotonic() + PATIENCE_S
    while not condition():
        assert time.monotonic() < end, "timed out"
        time.sleep(0.1)


if __name__ == "__main__":
    main("patroni.dcs", {"one_leads": one_leads, "another_takes_over": another_takes_over})
