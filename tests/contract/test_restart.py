"""What a restart must not change (KV-10, CMP-08)."""

import pytest

from tests.contract.support import ALL, COMPACTED, Client, Connected, StartServer, put_op, rejected
from tests.support.processes import Server


def _restart(server: Server, kill: bool) -> None:
    if kill:
        server.kill9()
    else:
        server.terminate()
    server.start()


@pytest.mark.parametrize(
    ("physical", "kill"),
    [
        pytest.param(True, True, id="physical, SIGKILL"),
        pytest.param(True, False, id="physical, SIGTERM", marks=pytest.mark.slow),
        pytest.param(False, True, id="SIGKILL", marks=pytest.mark.slow),
        pytest.param(False, False, id="SIGTERM", marks=pytest.mark.slow),
    ],
)
def test_the_revision_survives_a_compacted_tombstone(
    start_server: StartServer, connected: Connected, physical: bool, kill: bool
) -> None:
    """KV-10, CMP-08: nothing of the newest revision is left in the store."""
    server = start_server()
    client = connected(server)
    client.put(b"k")
    now = client.delete(b"k").header.revision
    client.compact(now, physical)
    _restart(server, kill)
    client = connected(server)
    assert client.revision() == now
    with rejected(COMPACTED):
        client.compact(now)
    with rejected(COMPACTED):
        client.range(b"k", revision=now - 1)
    assert client.put(b"k").header.revision == now + 1
    _restart(server, kill)
    assert connected(server).revision() == now + 1


def test_state_survives_a_crash(start_server: StartServer, connected: Connected) -> None:
    """KV-10, RNG-05, MT-21, CL-02, G-10: contents, history, hash and names."""
    server = start_server()
    client = connected(server)
    for number in range(50):
        client.put(b"k%d" % (number % 7), b"%d" % number)
    client.txn(success=[put_op(b"t%d" % number) for number in range(20)])
    client.delete(b"k3", b"k5")
    client.put(b"x" * 2000, b"long")
    client.compact(20)

    def observe(client: Client) -> list[object]:
        status, members = client.status(), client.members()
        responses: list[object] = [
            client.range(*ALL, revision=revision).kvs for revision in (0, 20, 30, client.revision())
        ]
        hashed = client.hash_kv()
        return [
            *responses,
            (hashed.hash, hashed.compact_revision),
            (status.header.member_id, status.header.cluster_id, list(members.members)),
        ]

    before, term = observe(client), client.status().raftTerm
    _restart(server, kill=True)
    client = connected(server)
    assert observe(client) == before
    assert client.status().raftTerm > term
    with rejected(COMPACTED):
        client.range(b"k1", revision=19)
