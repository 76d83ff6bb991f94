"""Snapshots and scheduled backups in the age format."""

from __future__ import annotations

import errno
import json
import os
import shutil
import subprocess
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import NamedTuple

import pytest

from raftkv.client import Client
from raftkv.errors import StartError, UsageError
from raftkv.storage.encryption import (
    CorruptCiphertext,
    EncryptionError,
    Encryptor,
    Identities,
    encrypt,
    read_recipients,
)
from raftkv.tools.backup import logfile
from tests.e2e.backup.support import LocalBackup
from tests.support.backup_service import Backup
from tests.support.cli import run_cli, run_raising
from tests.support.processes import Server
from tests.support.waiting import wait_until

pyrage = pytest.importorskip("pyrage")

SECRET = os.urandom(16).hex().encode()
"""As a key it is stored as it is; values may be compressed."""
ZSTD_MAGIC = b"\x28\xb5\x2f\xfd"


class Key(NamedTuple):
    file: Path
    public: str
    private: str

    @property
    def identity(self) -> str:
        return f"--identity={self.file}"

    @property
    def encrypt_to(self) -> str:
        return f"--encrypt-to={self.public}"


def make_key(file: Path) -> Key:
    made = pyrage.x25519.Identity.generate()
    file.write_text(f"# public key: {made.to_public()}\n{made}\n")
    return Key(file, str(made.to_public()), str(made))


@pytest.fixture
def key(tmp_path: Path) -> Key:
    return make_key(tmp_path / "one.key")


@pytest.fixture
def other(tmp_path: Path) -> Key:
    return make_key(tmp_path / "other.key")


class Raftkv:
    """Commands in an empty directory, which is also the one for temporary files."""

    def __init__(self, directory: Path) -> None:
        self.directory = directory

    def _run(self, words: tuple[object, ...], stdin: bytes) -> subprocess.CompletedProcess[bytes]:
        return run_cli(list(map(str, words)), stdin, self.directory, {"TMPDIR": str(self.directory)})

    def __call__(self, *words: object, stdin: bytes = b"") -> bytes:
        done = self._run(words, stdin)
        assert done.returncode == 0, done.stderr
        return done.stdout

    def fails(self, *words: object) -> str:
        """The error of a command that must change nothing."""
        before = sorted(self.directory.rglob("*"))
        done = self._run(words, b"")
        assert (done.returncode, done.stdout) == (1, b""), done.stderr
        assert b"Traceback" not in done.stderr
        assert sorted(self.directory.rglob("*")) == before
        return done.stderr.decode()

    def hash_of(self, file: str, *flags: str, stdin: bytes = b"") -> int:
        return json.loads(self("snapshot", "hashkv", file, "-w", "json", *flags, stdin=stdin))["hash"]


@pytest.fixture
def raftkv(tmp_path: Path) -> Raftkv:
    (tmp_path / "work").mkdir()
    return Raftkv(tmp_path / "work")


def age(*words: object, stdin: bytes = b"") -> bytes:
    if shutil.which(str(words[0])) is None:
        pytest.skip("the tool age is not installed: apt-get install age")
    return subprocess.run(list(map(str, words)), input=stdin, capture_output=True, check=True).stdout


def decrypted(data: bytes, key: Key) -> bytes:
    parts: list[bytes] = []
    Identities([str(key.file)]).decrypt([data], parts.append, "file")
    return b"".join(parts)


# --- keys and streams -------------------------------------------------------------------------------------------------


@pytest.mark.parametrize("encoding", ["utf-8", "utf-8-sig", "latin-1"])
def test_key_files_are_read_as_editors_save_them(key: Key, other: Key, tmp_path: Path, encoding: str) -> None:
    (tmp_path / "public").write_text(f"# Zürich\n\n {key.public} \n{other.public}", encoding, newline="\r\n")
    key.file.write_text(key.file.read_text(), encoding, newline="\r\n")
    recipients = read_recipients([str(tmp_path / "public"), f"{key.public}\n"])
    assert recipients == tuple(sorted([key.public, other.public]))
    parts: list[bytes] = []
    encrypt([b"a", b"", b"b"], parts.append, recipients)
    assert decrypted(b"".join(parts), key) == decrypted(b"".join(parts), other) == b"ab"


@pytest.mark.parametrize("encoding", ["utf-16", "utf-16-be"])
def test_a_key_file_in_utf16_is_explained(key: Key, encoding: str) -> None:
    key.file.write_text(key.file.read_text(), encoding)
    with pytest.raises(EncryptionError, match=r"as UTF-16 does\. Save it as UTF-8"):
        Identities([str(key.file)])


def test_unusable_keys_are_rejected_without_showing_a_private_one(key: Key, tmp_path: Path) -> None:
    (tmp_path / "empty").write_text("# nothing\n")
    (tmp_path / "cut").write_text(key.private[:-1])
    save, status = ("snapshot", "save", "s", "--data-dir=none"), ("snapshot", "status", "s")
    run = ("backup", "run", ".", "--once")
    piped, writer = os.pipe()
    os.write(writer, key.private.encode())
    os.close(writer)
    for words, expected in [
        ((*save, "--encrypt-to="), "'' is not an age X25519 public key"),
        ((*save, key.encrypt_to[:-1]), "is not an age X25519 public key"),
        ((*save, f"--encrypt-to={key.private}"), "is a private key"),
        ((*save, f"--encrypt-to={key.file}"), "one.key is a private key"),
        ((*save, f"--encrypt-to={tmp_path}/empty"), "contains no key"),
        ((*status, f"--identity={key.private}"), "not a file name"),
        ((*status, f"--identity={tmp_path}/cut"), "cut is not an age X25519 private key"),
        ((*status, "--identity=missing"), "cannot read 'missing'"),
        ((*run, key.identity), "only for --verify-every"),
        (("backup", "run", ".", key.encrypt_to, "--verify-every=1h"), "needs --identity"),
        (
            ("backup", "run", ".", f"--identity=/dev/fd/{piped}", "--verify-every=1h"),
            "each verification reads --identity",
        ),
        (("backup", "restore", ".", key.encrypt_to), "only for --snapshot"),
    ]:
        with pytest.raises(UsageError, match=expected) as rejected:
            run_raising(*words)
        assert key.private[20:-1] not in str(rejected.value)
    os.close(piped)


@pytest.mark.parametrize("capacity_bytes", [0, 100_000, 1_000_000])
def test_a_full_disk_is_reported_even_at_the_last_write(key: Key, capacity_bytes: int) -> None:
    written = bytearray()

    def write(data: bytes) -> None:
        written.extend(data)
        if len(written) > capacity_bytes:
            raise OSError(errno.ENOSPC, "full")

    def save() -> None:
        for _ in range(100):
            encryptor.write(bytes(10_000))
        encryptor.finish()

    encryptor = Encryptor(write, (key.public,))
    with pytest.raises(OSError, match="full"):
        save()
    encryptor.abort()


def test_an_aborted_stream_does_not_decrypt(key: Key) -> None:
    parts: list[bytes] = []
    encryptor = Encryptor(parts.append, (key.public,))
    encryptor.write(bytes(200_000))
    encryptor.abort()
    with pytest.raises(CorruptCiphertext):
        decrypted(b"".join(parts), key)


def test_an_input_error_is_not_reported_as_corruption(key: Key) -> None:
    def chunks() -> Iterator[bytes]:
        yield pyrage.encrypt(bytes(200_000), [pyrage.x25519.Recipient.from_str(key.public)])[:100_000]
        raise ConnectionResetError

    with pytest.raises(ConnectionResetError):
        Identities([str(key.file)]).decrypt(chunks(), len, "file")
    with pytest.raises(EncryptionError, match="no private key was given"):
        Identities().decrypt(chunks(), len, "file")


# --- snapshots --------------------------------------------------------------------------------------------------------


@pytest.mark.slow
@pytest.mark.parametrize("format_", ["raftkv", "etcd"])
def test_an_encrypted_snapshot(
    raftkv: Raftkv, raftkv_server: Server, client: Client, key: Key, other: Key, format_: str
) -> None:
    expected = client.maintenance.hash_kv(client.put(SECRET, os.urandom(1 << 20)).revision).hash
    raftkv("snapshot", "save", "s", f"--endpoints={raftkv_server.endpoint}", f"--format={format_}", key.encrypt_to)
    data = (raftkv.directory / "s").read_bytes()
    assert SECRET not in data
    assert SECRET in decrypted(data, key)
    for subcommand in ("status", "hashkv", "restore"):
        assert "s is encrypted, and no private key was given" in raftkv.fails("snapshot", subcommand, "s")
        assert f"no private key in {other.file} matches" in raftkv.fails("snapshot", subcommand, "s", other.identity)
    assert raftkv.hash_of("s", other.identity, key.identity) == expected
    assert raftkv.hash_of("-", key.identity, stdin=data) == expected
    (raftkv.directory / "cut").write_bytes(data[:-1])
    assert "cut is corrupt" in raftkv.fails("snapshot", "restore", "cut", key.identity)
    raftkv("snapshot", "restore", "s", key.identity, "--data-dir=restored")
    again = raftkv("snapshot", "save", "-", "--data-dir=restored", other.encrypt_to)
    assert raftkv.hash_of("-", stdin=decrypted(again, other)) == expected
    assert sorted(os.listdir(raftkv.directory)) == ["cut", "restored", "s"]


@pytest.mark.slow
def test_files_are_compatible_with_the_age_tool(raftkv: Raftkv, raftkv_server: Server, client: Client) -> None:
    identity, target = raftkv.directory / "key", raftkv.directory / "target"
    age("age-keygen", "-o", identity)
    public = age("age-keygen", "-y", identity).decode().strip()
    flags = (f"--endpoints={raftkv_server.endpoint}", f"--encrypt-to={public}")
    expected = client.maintenance.hash_kv(client.put("k", os.urandom(200_000)).revision).hash
    plain = age("age", "-d", "-i", identity, stdin=raftkv("snapshot", "save", "-", *flags))
    assert raftkv.hash_of("-", stdin=plain) == expected
    for armor in ((), ("--armor",)):
        assert raftkv.hash_of("-", "--identity=key", stdin=age("age", "-r", public, *armor, stdin=plain)) == expected
    target.mkdir()
    raftkv("backup", "run", target, "--once", *flags)
    client.put("later", "v")
    raftkv("backup", "run", target, "--once", *flags)
    [base] = target.glob("*/base-*.db")
    assert raftkv.hash_of("-", stdin=age("age", "-d", "-i", identity, base)) == expected
    assert age("age", "-d", "-i", identity, stdin=max(target.glob("*/log-*")).read_bytes()[140:]).startswith(ZSTD_MAGIC)


# --- scheduled backups ------------------------------------------------------------------------------------------------


@pytest.mark.slow
def test_an_encrypted_backup_needs_the_key_only_to_restore(
    raftkv: Raftkv, raftkv_server: Server, client: Client, key: Key, other: Key, tmp_path: Path
) -> None:
    target, hashes = tmp_path / "target", {}
    target.mkdir()
    for value in ("in the snapshot", "in the log", "after another start"):
        revision = client.put(SECRET, value).revision
        hashes[revision] = client.maintenance.hash_kv(revision).hash
        raftkv("backup", "run", target, "--once", f"--endpoints={raftkv_server.endpoint}", key.encrypt_to)
    [base] = target.glob("*/base-*.db")  # each start has continued the history
    assert not os.listdir(raftkv.directory)
    assert not any(SECRET in each.read_bytes() for each in target.glob("*/*"))
    for log in target.glob("*/log-*"):
        summary = logfile.summary_of(log.read_bytes(), log.name)
        assert summary.before.state_hash == summary.after.state_hash == 0
        assert decrypted(log.read_bytes()[140:], key).startswith(ZSTD_MAGIC)
    assert f"revisions {min(hashes)} to {max(hashes)},".encode() in raftkv("backup", "list", target)
    raftkv("backup", "verify", target)
    assert b"the state hashes match" in raftkv("backup", "verify", target, "--full", key.identity)
    for words in (("verify", "--full"), ("restore", "--data-dir=new"), ("restore", "--snapshot=s")):
        for identity, expected in (((), "no private key was given"), ((other.identity,), "other.key matches")):
            stderr = raftkv.fails("backup", words[0], target, words[1], *identity)
            assert f"is encrypted to {key.public}" in stderr
            assert expected in stderr
    for revision, expected_hash in hashes.items():
        raftkv("backup", "restore", target, f"--to={revision}", "--snapshot=s", key.identity, other.encrypt_to)
        assert raftkv.hash_of("-", stdin=decrypted((raftkv.directory / "s").read_bytes(), other)) == expected_hash
    raftkv("backup", "restore", target, "--data-dir=new", key.identity)
    assert sorted(os.listdir(raftkv.directory)) == ["new", "s"]
    good = base.read_bytes()
    for at in (40, len(good) // 2):  # in the wrapped file key, and in the payload
        base.write_bytes(good[:at] + (b"B" if good[at : at + 1] == b"A" else b"A") + good[at + 1 :])
        assert base.name in raftkv.fails("backup", "verify", target)
        assert "is corrupt" in raftkv.fails("backup", "restore", target, "--snapshot=t", key.identity)


@pytest.mark.slow
def test_each_revision_needs_only_the_key_in_use_at_its_time(
    raftkv: Raftkv, raftkv_server: Server, client: Client, key: Key, other: Key, tmp_path: Path
) -> None:
    target, points = tmp_path / "target", []
    target.mkdir()
    for each in (None, key, other):
        for _ in range(2):
            revision = client.put("k", str(each)).revision
            flags = [each.encrypt_to] if each else []
            raftkv("backup", "run", target, "--once", f"--endpoints={raftkv_server.endpoint}", *flags)
            points.append((revision, client.maintenance.hash_kv(revision).hash, [each.identity] if each else []))
    for revision, expected, identity in points[::2]:  # the last revision of a key ends in a file of the next one
        snapshot = raftkv("backup", "restore", target, f"--to={revision}", "--snapshot=-", *identity)
        assert raftkv.hash_of("-", stdin=snapshot) == expected
    raftkv("backup", "verify", target)
    assert key.public in raftkv.fails("backup", "verify", target, "--full", other.identity)
    raftkv("backup", "verify", target, "--full", key.identity, other.identity)


class Rotation:
    """Two services for one target, as in a bucket, with the old and the new key."""

    def __init__(self, client: Client, make: Callable[[Key], LocalBackup], old: Key, new: Key) -> None:
        self.old, self.new, self._client = make(old), make(new), client

    def write(self, *services: LocalBackup) -> tuple[int, int]:
        """(revision, HashKV) of a new write, once these services have backed it up."""
        revision = self._client.put("k", os.urandom(8)).revision
        wait_until("it is backed up", lambda: all(each.health.revision >= revision for each in services), 60)
        return revision, self._client.maintenance.hash_kv(revision).hash


@pytest.fixture
def rotation(
    local_backup: LocalBackup, raftkv_server: Server, client: Client, key: Key, other: Key, tmp_path: Path
) -> Iterator[Rotation]:
    made = Rotation(client, lambda each: LocalBackup(tmp_path, raftkv_server.endpoint, (each.public,)), key, other)
    yield made
    made.old.kill()
    made.new.kill()


@pytest.mark.slow
def test_a_rolling_update_changes_the_key(rotation: Rotation, key: Key, other: Key) -> None:
    old, new = rotation.old, rotation.new
    old.start()
    before = rotation.write(old)
    new.start()
    rotation.write(old, new)
    overlap = [rotation.write(old, new) for _ in range(2)]
    new.kill()
    alone = rotation.write(old)  # as if the update had been rolled back
    assert old.restored(key.identity) == alone
    with pytest.raises(StartError, match=f"earlier state: --history={old.listed()[0]['history']}"):
        old.restored(other.identity)
    assert old.restored(other.identity, f"--history={old.listed()[0]['history']}") == overlap[-1]
    new.start()  # it follows the old service's history again, which is the newest now
    rotation.write(old, new)
    old.kill()
    for each in (key, other):
        assert new.restored(each.identity, f"--to={overlap[0][0]}") == overlap[0]
    newest = rotation.write(new)
    new.kill()
    assert new.restored(other.identity) == newest
    assert new.restored(key.identity, f"--to={before[0]}") == before
    assert "no key was checked" in new.command("verify")
    assert "no key was checked" not in new.command("verify", "--full", key.identity, other.identity)
    with pytest.raises(StartError, match=key.public):
        new.command("verify", other.identity)


@pytest.mark.slow
def test_no_revision_is_lost_between_two_keys(rotation: Rotation, key: Key, other: Key) -> None:
    old, new = rotation.old, rotation.new
    old.start()
    rotation.write(old)
    old.kill()
    between = [rotation.write() for _ in range(2)]
    new.run_once()
    assert new.restored(key.identity, other.identity, f"--to={between[0][0]}") == between[0]
    assert new.restored(other.identity) == between[1]
    new.command("verify", "--full", key.identity, other.identity)
    for file in (new.path / new.listed()[-1]["history"]).glob("base-*"):
        file.unlink()  # as if the first snapshot with the new key were still being taken
    assert new.restored(key.identity, other.identity) == between[1]
    for command in (("restore", f"--snapshot={new.snapshot}"), ("verify",)):
        with pytest.raises(StartError, match=r"log-\S+ is encrypted"):
            new.command(*command, key.identity)


@pytest.mark.slow
def test_retention_needs_no_key_and_a_drill_uses_one(backup: Backup, client: Client, key: Key) -> None:
    target = Path(backup.target)
    backup.start(key.encrypt_to, "--base-every=1s", "--keep=1s")
    backup.wait_for(client.put("k", "v").revision)
    first = min(target.glob("*/base-*.db"))
    wait_until("the first snapshot has expired", lambda: not first.exists(), 60)
    backup.kill()
    backup.start(key.encrypt_to, key.identity, "--verify-every=1h")
    wait_until("a drill has finished", lambda: "restore drill" in backup.log.read_text(), 60)
    assert "restore drill succeeded" in backup.log.read_text()


@pytest.mark.slow
def test_an_encrypted_backup_in_a_bucket(
    raftkv_server: Server, client: Client, s3_server: str, key: Key, tmp_path: Path
) -> None:
    for number in range(6):  # more than one part of an upload
        client.put(f"k{number}", os.urandom(1 << 20))
    backup = Backup("s3://backups/encrypted", raftkv_server.endpoint, tmp_path, {"AWS_ENDPOINT_URL": s3_server})
    assert backup.run("run", "--once", f"--endpoints={raftkv_server.endpoint}", key.encrypt_to).returncode == 0
    assert "is encrypted" in backup.run("verify", "--full").stderr
    assert "the state hashes match" in backup.run("verify", "--full", key.identity).stdout
