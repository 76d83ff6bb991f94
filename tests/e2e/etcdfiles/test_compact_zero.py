"""`compact 0` is valid on a store that was never compacted, and leaves a compact revision that no key can have."""

from contextlib import closing

import grpc
import pytest

from raftkv.client import Client
from raftkv.server.bootstrap.data_dir import boot
from raftkv.tools.snapshot.in_place import convert_in_place
from raftkv.tools.snapshot.restore import restore
from raftkv.tools.snapshot.save import snapshot_hash, snapshot_status
from tests.e2e.etcdfiles.support import settings
from tests.support.member_client import MemberClient


@pytest.mark.parametrize("which", ["raftkv_server", pytest.param("etcd_server", marks=pytest.mark.slow)])
def test_store_compacted_at_zero_can_be_saved_and_restored(which, request, tmp_path):
    server = request.getfixturevalue(which)
    with closing(MemberClient(server.endpoint)) as client:
        client.put(b"k", b"old")
        client.put(b"k", b"new")
        for negative in (-1, -(2**63)):
            with pytest.raises(grpc.RpcError, match="has been compacted"):
                client.compact(negative)
        client.compact(0, physical=True)
        expected = client.hash_kv(3).hash  # for 0, etcd returns what it cached at that compaction
    for own_format in (False, True):
        path = tmp_path / f"{own_format}.db"
        with Client(server.endpoint, timeout=60) as client:
            client.maintenance.snapshot(path, own_format=own_format)
        status = snapshot_status(path)
        assert (status.revision, status.compacted_revision, status.total_keys) == (3, 0, 1)
        assert snapshot_hash(path).hash == expected
        restored = restore(settings(tmp_path / f"from-{own_format}"), path)
        assert (restored.revision, restored.compacted_revision) == (3, 0)
    if which == "etcd_server":
        server.terminate()
        assert restore(settings(tmp_path / "from-directory"), server.data_dir).compacted_revision == 0
        config = settings(server.data_dir, "--convert-etcd-data")
        convert_in_place(config)
        with closing(boot(config)) as member:
            assert (member.store.current_revision, member.store.compacted_revision) == (3, 0)
