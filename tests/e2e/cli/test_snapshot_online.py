"""`snapshot save` from members that are current, stale, slow or broken. They are mocks; tests/cluster has real ones."""

import asyncio
import errno
import hashlib
import os
import socket
import threading
from contextlib import ExitStack

import pytest

from raftkv.cli.main import run
from raftkv.client import Client
from raftkv.client._io.dial import open_channel
from raftkv.pb import rpc_pb2
from raftkv.rpc.codes import Code
from raftkv.rpc.listener import Listener
from raftkv.rpc.service import Service, build_routes
from raftkv.state.etcdfiles.bbolt.writer import file_start

STORE = bytes(range(256)) * 4
DIGEST = hashlib.sha256(STORE).digest()
NO_LEADER = (Code.UNAVAILABLE, "etcdserver: no leader")
LEARNER = (Code.UNAVAILABLE, "etcdserver: rpc not supported for learner")
INTERRUPTED = (Code.UNAVAILABLE, "stream reset")
HANGS = "hangs"


def snapshot_of(byte):
    store = byte * 512
    return store + hashlib.sha256(store).digest()


class Member:
    """`consensus`: the outcome of linearizable reads and logins. `end`: how the stream ends after its blobs."""

    def __init__(self, blobs, end, consensus, revision):
        self.blobs, self.end, self.consensus, self.revision = blobs, end, consensus, revision
        self.tokens = []

    def routes(self):
        return build_routes(
            (
                Service("etcdserverpb.Maintenance").server_stream("Snapshot", lambda call: Stream(self, call)),
                Service("etcdserverpb.Maintenance").unary("Status", self._status),
                Service("etcdserverpb.Auth").unary("Authenticate", self._authenticate),
                Service("etcdserverpb.KV").unary("Range", self._range),
            )
        )

    def _status(self, call, _message):
        call.reply(rpc_pb2.StatusResponse(header={"revision": self.revision}).SerializeToString())

    def _range(self, call, _message):
        if (failure := self.consensus) is None:
            call.reply(rpc_pb2.RangeResponse(header={"revision": self.revision}).SerializeToString())
        elif failure != HANGS:
            call.fail(*failure)

    def _authenticate(self, call, message):
        request = rpc_pb2.AuthenticateRequest.FromString(message)
        if self.consensus:
            call.fail(*self.consensus)
        elif request.password != "right":
            call.fail(Code.INVALID_ARGUMENT, "etcdserver: authentication failed, invalid user ID or password")
        else:
            call.reply(rpc_pb2.AuthenticateResponse(token=f"{request.name}.1").SerializeToString())


class Stream:
    def __init__(self, member, call):
        self._member, self._call = member, call

    def on_message(self, _message):
        self._member.tokens.append(self._call.metadata("token"))
        for blob in self._member.blobs:
            self._call.send(rpc_pb2.SnapshotResponse(blob=blob).SerializeToString())
        end = self._member.end
        if end is None:
            self._call.finish()
        elif isinstance(end, float):
            asyncio.get_running_loop().call_later(end, self._call.finish)
        elif end != HANGS:
            self._call.fail(*end)

    def on_half_close(self): ...

    def on_writable(self): ...

    def on_closed(self): ...


@pytest.fixture
def serve():
    loop = asyncio.new_event_loop()
    thread = threading.Thread(target=loop.run_forever)
    thread.start()
    listeners = []

    async def listen(member):
        listeners.append(Listener(loop, member.routes()))
        sock = socket.create_server(("127.0.0.1", 0))
        member.endpoint = f"127.0.0.1:{sock.getsockname()[1]}"
        await listeners[-1].start(sock)
        return member

    async def close():
        for each in listeners:
            each.close()
        await asyncio.sleep(0)

    def start(*blobs, end=None, consensus=None, revision=1):
        return asyncio.run_coroutine_threadsafe(listen(Member(blobs, end, consensus, revision)), loop).result()

    yield start
    asyncio.run_coroutine_threadsafe(close(), loop).result()
    loop.call_soon_threadsafe(loop.stop)
    thread.join()
    loop.close()


@pytest.fixture
def file(tmp_path, monkeypatch):
    monkeypatch.setattr("raftkv.tools.snapshot.download.REQUEST_S", 60.0)
    monkeypatch.setattr("raftkv.tools.snapshot.download.HEAD_START_S", 0.05)
    return tmp_path / "backup.db"


@pytest.fixture
def short_timeout(file, monkeypatch):
    """For tests that wait until a confirmation has timed out."""
    monkeypatch.setattr("raftkv.tools.snapshot.download.REQUEST_S", 1.0)


def save(file, members, *flags):
    return run(["snapshot", "save", str(file), f"--endpoints={','.join(each.endpoint for each in members)}", *flags])


@pytest.mark.parametrize(
    "blobs",
    [[STORE, DIGEST], [STORE + DIGEST], [STORE[:100], STORE[100:] + DIGEST[:5], DIGEST[5:]], [STORE, b"", DIGEST]],
)
def test_chunk_boundaries_do_not_matter(blobs, serve, file):
    """MT-10, MT-11."""
    assert save(file, [serve(*blobs)]) == 0
    assert file.read_bytes() == STORE + DIGEST
    assert list(file.parent.iterdir()) == [file]


def test_with_a_token(serve, file, capsys):
    """AU-41, G-23, MT-14."""
    member = serve(STORE, DIGEST)
    assert save(file, [member], "--user=root:right") == 0
    assert save(file, [member], "--user=root:wrong", "--allow-stale") == 1
    assert "authentication failed" in capsys.readouterr().err
    assert member.tokens == ["root.1"]


@pytest.mark.parametrize(
    ("blobs", "end", "text"),
    [
        ([STORE[:-1], DIGEST], None, "not a complete snapshot"),
        ([STORE[:512], DIGEST], None, "does not match the SHA-256"),
        ([STORE], None, "not a complete snapshot"),
        ([], None, "not a complete snapshot"),
        ([STORE], (Code.INTERNAL, "stream reset"), "stream reset"),
        ([STORE, DIGEST], INTERRUPTED, "stream reset"),
    ],
)
def test_a_failed_download_leaves_nothing(blobs, end, text, serve, file, capsys):
    assert save(file, [serve(*blobs, end=end)]) == 1
    assert text in capsys.readouterr().err
    assert list(file.parent.iterdir()) == []


def test_an_older_release_cannot_send_etcd_format(serve, file, capsys):
    assert save(file, [serve(STORE, DIGEST)], "--format=etcd") == 1
    assert "this member runs an older release" in capsys.readouterr().err
    assert list(file.parent.iterdir()) == []
    whole = file_start() + STORE[len(file_start()) :]
    assert save(file, [serve(whole, hashlib.sha256(whole).digest())], "--format=etcd") == 0


def test_on_a_full_disk(serve, file, monkeypatch, capsys):
    def no_space(_fd, _data):
        raise OSError(errno.ENOSPC, os.strerror(errno.ENOSPC))

    monkeypatch.setattr("raftkv.storage.backend.snapshot.snapshot_file.write_all", no_space)
    assert save(file, [serve(*[STORE] * 1000)]) == 1
    assert "No space left" in capsys.readouterr().err
    assert list(file.parent.iterdir()) == []


# --- which member -----------------------------------------------------------------------------------------------------


@pytest.mark.parametrize("flags", [(), ("--allow-stale",)])
@pytest.mark.parametrize("consensus", [NO_LEADER, LEARNER, HANGS])
def test_a_member_that_is_not_confirmed_is_skipped(consensus, flags, serve, file, capsys):
    members = [serve(snapshot_of(b"o"), consensus=consensus), serve(snapshot_of(b"n"))]
    assert save(file, members, *flags) == 0
    assert file.read_bytes() == snapshot_of(b"n")
    assert capsys.readouterr().err == ""


def test_the_next_member_takes_over_a_broken_download(serve, file):
    assert save(file, [serve(STORE, end=INTERRUPTED), serve(snapshot_of(b"n"))]) == 0
    assert file.read_bytes() == snapshot_of(b"n")


@pytest.mark.parametrize("consensus", [NO_LEADER, LEARNER])
def test_the_python_client_moves_on_to_a_member_that_is_current(consensus, serve, file):
    members = serve(snapshot_of(b"o"), consensus=consensus), serve(snapshot_of(b"n"))
    with Client([each.endpoint for each in members], timeout=60) as client:
        client.maintenance.snapshot(file)
    assert file.read_bytes() == snapshot_of(b"n")


@pytest.mark.parametrize("consensus", [NO_LEADER, LEARNER, HANGS])
@pytest.mark.usefixtures("short_timeout")
def test_without_confirmation_the_old_file_stays(consensus, serve, file, capsys):
    file.write_bytes(b"yesterday")
    assert save(file, [serve(STORE, DIGEST, consensus=consensus)]) == 1
    assert "add --allow-stale" in capsys.readouterr().err
    assert file.read_bytes() == b"yesterday"


@pytest.mark.parametrize(("name", "flags"), [("raftkv", []), ("etcdctl", []), ("etcdctl", ["--user=root:right"])])
@pytest.mark.usefixtures("short_timeout")
def test_a_stale_snapshot_is_the_newest_one_and_has_a_warning(name, flags, serve, file, monkeypatch, capsys):
    monkeypatch.setattr("sys.argv", [name])
    old = serve(snapshot_of(b"o"), consensus=NO_LEADER, revision=2)
    new = serve(snapshot_of(b"n"), consensus=LEARNER, revision=9)
    assert save(file, [old, new], "--format=raftkv", "--allow-stale", *flags) == 0
    assert file.read_bytes() == snapshot_of(b"n")
    warning = f"{name}: warning: the snapshot may lack acknowledged writes: {new.endpoint} was at revision 9"
    assert capsys.readouterr().err.startswith(warning)
    assert save(file, [new], "--format=raftkv") == 1


# --- timeouts ---------------------------------------------------------------------------------------------------------


@pytest.mark.parametrize("flag", ["--command-timeout", "--dial-timeout"])
def test_a_server_that_never_responds(flag, file, monkeypatch, capsys):
    """Only the flag can end this."""
    monkeypatch.setattr("raftkv.tools.snapshot.download.REQUEST_S", 3600.0)
    monkeypatch.setattr(open_channel, "__defaults__", (3600.0,))
    with socket.create_server(("127.0.0.1", 0)) as silent:
        endpoint = f"127.0.0.1:{silent.getsockname()[1]}"
        assert run(["snapshot", "save", str(file), f"--endpoints={endpoint}", f"{flag}=200ms"]) == 1
    assert capsys.readouterr().err.startswith(f"raftkv: cannot save a snapshot from {endpoint}: ")


def test_the_command_timeout_includes_the_download(serve, file, monkeypatch, capsys):
    monkeypatch.setenv("ETCDCTL_COMMAND_TIMEOUT", "1s")
    assert save(file, [serve(STORE, end=HANGS)]) == 1
    assert "did not finish within --command-timeout" in capsys.readouterr().err
    assert list(file.parent.iterdir()) == []


@pytest.mark.usefixtures("short_timeout")
def test_by_default_a_download_may_take_longer_than_a_request(serve, file):
    assert save(file, [serve(STORE, DIGEST, end=1.3)]) == 0


def test_a_member_that_stops_sending_times_out(serve, file, monkeypatch, capsys):
    monkeypatch.setattr("raftkv.client._aio.maintenance.SNAPSHOT_SILENCE_S", 0.1)
    assert save(file, [serve(STORE, end=HANGS)]) == 1
    assert "has sent nothing for 0.1 s" in capsys.readouterr().err


# --- standard output --------------------------------------------------------------------------------------------------


def test_two_members_are_never_mixed_in_standard_output(serve, file, monkeypatch, capfdbinary):
    monkeypatch.setattr("raftkv.tools.snapshot.download.HEAD_START_S", 60.0)
    assert save("-", [serve(STORE, end=INTERRUPTED), serve(snapshot_of(b"n"))]) == 1
    out, err = capfdbinary.readouterr()
    assert out == STORE
    assert b"The output is incomplete" in err


def test_a_closed_pipe_is_a_failure(serve, monkeypatch, capsys):
    reader, writer = os.pipe()
    os.close(reader)
    with open(writer, "w") as stdout:
        monkeypatch.setattr("sys.stdout", stdout)
        assert save("-", [serve(STORE, DIGEST)]) == 1
    assert "The snapshot is incomplete" in capsys.readouterr().err


@pytest.mark.parametrize(("command", "stream"), [("save", "stdout"), ("status", "stdin"), ("restore", "stdin")])
def test_a_terminal_is_rejected(command, stream, tmp_path, monkeypatch, capsys):
    monkeypatch.chdir(tmp_path)
    with ExitStack() as stack:
        _, terminal = (stack.enter_context(open(fd, "w")) for fd in os.openpty())
        monkeypatch.setattr(f"sys.{stream}", terminal)
        assert run(["snapshot", command, "-"]) == 2
        monkeypatch.undo()
    assert "standard" in capsys.readouterr().err
    assert list(tmp_path.iterdir()) == []
