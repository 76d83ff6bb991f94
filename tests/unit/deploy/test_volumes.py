"""deploy/in_image/volumes.py: which volumes have a member's data, and of which peers."""

from deploy.in_image.volumes import member_data
from raftkv.server.bootstrap.data_dir import Ids
from raftkv.server.repair.identity import SavedIdentity, write_identity
from raftkv.state.membership.members import Member


def volume(directory, name, store):
    (directory / name / "member/snap").mkdir(parents=True)
    (directory / name / "member/snap/data.mdb").write_bytes(store)
    return directory / name


def record(url):
    return Member(id=1, peer_urls=(url,), name="node1").to_record().SerializeToString()


def test_the_identity_names_the_peers_and_else_the_store(tmp_path):
    store = record("https://node5.peer.internal:2385") + b'{"a value": "http://node7.peer.internal:2380"}'
    volume(tmp_path, "blue_restored", store)
    identity = SavedIdentity(Ids(1, 2, 3), "", ("http://node3.peer.internal:2383", "http://node2.peer.internal:2382"))
    write_identity(volume(tmp_path, "blue_data1", store), identity)
    assert list(member_data(tmp_path)) == [
        "blue_data1 http://node2.peer.internal http://node3.peer.internal",
        "blue_restored https://node5.peer.internal",
    ]


def test_data_without_our_peers_counts_only_in_a_members_volume(tmp_path):
    volume(tmp_path, "blue_data2", b"")
    volume(tmp_path, "blue_solo", record("http://localhost:2380"))
    (tmp_path / "blue_data3").mkdir()
    assert list(member_data(tmp_path)) == ["blue_data2"]


def test_the_data_directory_may_be_inside_the_volume(tmp_path):
    volume(tmp_path, "blue_data1/data", record("http://node2.peer.internal:2382"))
    volume(tmp_path, "blue_data2/before-20270101T000000Z", record("http://node1.peer.internal:2381"))
    assert list(member_data(tmp_path)) == ["blue_data1 http://node2.peer.internal"]
