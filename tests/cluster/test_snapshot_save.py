"""`snapshot save` while a cluster has a learner, an alarm, and finally no majority."""

import json

import grpc
import pytest

from raftkv.client import Client, Unavailable
from raftkv.pb import rpc_pb2
from raftkv.tools.snapshot.save import snapshot_status
from tests.support.etcd_names import EtcdNames
from tests.support.patience import EXPIRES_S

pytestmark = pytest.mark.slow


def test_snapshot_is_current_or_stale_with_a_warning(cluster, tmp_path):
    names = EtcdNames(tmp_path)
    leader = cluster.leader()
    learner, _ = cluster.add("learner", leader, learner=True)
    learner.spawn()
    learner.wait_serving()
    with Client(leader.endpoint, timeout=60) as client:
        revision = client.put("k", "v").header.revision
        for kind in ("NOSPACE", "CORRUPT"):
            alarm = rpc_pb2.AlarmRequest(action="ACTIVATE", memberID=leader.id, alarm=kind)
            client.call("etcdserverpb.Maintenance/Alarm", alarm, rpc_pb2.AlarmResponse)

    def saved_revision(command):
        done = names.run(f"{command} | raftkv snapshot status - -w json")
        assert done.returncode == 0, done.stderr
        return json.loads(done.stdout)["revision"], "warning" in done.stderr

    both = f"--endpoints={learner.endpoint},{leader.endpoint}"
    assert saved_revision(f"raftkv snapshot save - {both} --command-timeout=1m") == (revision, False)
    cluster.kill9(*cluster.others(leader, learner))
    failed = names.run(f"raftkv snapshot save s.db --endpoints={leader.endpoint} --command-timeout=2s")
    assert failed.returncode == 1
    assert "add --allow-stale" in failed.stderr
    assert not (tmp_path / "s.db").exists()
    assert names.run(f"etcdctl snapshot save s.db --endpoints={leader.endpoint} --command-timeout=2s").returncode == 1
    assert saved_revision(f"etcdctl snapshot save - {both} --allow-stale") == (revision, True)


def test_the_server_confirms_its_quorum_for_every_client(cluster, tmp_path):
    leader = cluster.leader()
    learner, _ = cluster.add("learner", leader, learner=True)
    learner.spawn()
    learner.wait_serving()
    file, revision = tmp_path / "s.db", leader.client.put(b"k").header.revision
    with Client(learner.endpoint, timeout=60) as client:
        client.maintenance.snapshot(file)
    assert snapshot_status(file).revision == revision

    file.unlink()
    cluster.kill9(*cluster.others(leader, learner))
    with pytest.raises(grpc.RpcError, match="raftkv snapshot save FILE --allow-stale") as failure:
        next(leader.client.calls.Maintenance.Snapshot(rpc_pb2.SnapshotRequest(), timeout=120))
    assert failure.value.code() is grpc.StatusCode.FAILED_PRECONDITION, "etcdctl would retry UNAVAILABLE for ever"
    with Client(leader.endpoint, timeout=60) as client:
        client.maintenance.status()  # connects, so that the short timeout expires in the read
        with pytest.raises(Unavailable, match="--allow-stale"):
            client.with_timeout(EXPIRES_S).maintenance.snapshot(file)
        assert not file.exists()
        client.maintenance.snapshot(file, allow_stale=True)
    assert snapshot_status(file).revision == revision
