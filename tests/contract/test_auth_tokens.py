"""Logging in, and tokens (contract section 7.5)."""

from __future__ import annotations

import re
import time
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from typing import Any

import grpc
import jwt
import pytest
from cryptography.hazmat.primitives.asymmetric import ec, ed25519, rsa
from cryptography.hazmat.primitives.serialization import Encoding, NoEncryption, PrivateFormat, PublicFormat

from tests.contract.auth import (
    AUTH_FAILED,
    BOTH,
    CHEAP_HASHES,
    INVALID_TOKEN,
    OLD_REVISION,
    USER_EMPTY,
    Admin,
    Guarded,
    with_metadata,
)
from tests.contract.support import Client, Code, Connected, StartServer, rejected
from tests.support.processes import Program, Server, ServerNotServingError

pytestmark = pytest.mark.all_rpc_servers


TTL_S = 2


def _token(guarded: Guarded, name: str) -> str:
    return Admin(guarded.anonymous).token(name, "pass")


def test_a_simple_token(guarded: Guarded) -> None:
    """AU-42, AU-43: sixteen letters and a Raft index; every login returns a new one."""
    name = guarded.add_user()
    tokens = [_token(guarded, name) for _ in range(3)]
    assert all(re.fullmatch(r"[A-Za-z]{16}\.[0-9]+", each) for each in tokens)
    assert len({each[:16] for each in tokens}) == 3
    indexes = [int(each[17:]) for each in tokens]
    assert indexes == sorted(set(indexes))
    for each in tokens:
        with_metadata(guarded.anonymous, ("token", each)).members()


@pytest.mark.parametrize(
    ("metadata", "status"),
    [
        ([("token", "{}")], None),
        ([("authorization", "{}")], None),
        pytest.param(
            [("authorization", "Bearer {}")], None, marks=pytest.mark.beyond_etcd("3.5.1 does not strip Bearer")
        ),
        pytest.param([("token", "Bearer {}")], None, marks=pytest.mark.beyond_etcd("3.5.1 does not strip Bearer")),
        ([("token", "{}"), ("authorization", "x")], None),
        ([("authorization", "x"), ("token", "{}")], None),
        ([("token", "x"), ("authorization", "{}")], INVALID_TOKEN),
        ([("token", "")], INVALID_TOKEN),
        ([("token", "{}x")], INVALID_TOKEN),
        ([("token", "x{}")], INVALID_TOKEN),
        ([("authorization", "bearer {}")], INVALID_TOKEN),
        ([("other", "{}")], USER_EMPTY),
        ([], USER_EMPTY),
    ],
    ids=str,
)
def test_token_metadata_keys_and_precedence(guarded: Guarded, prefix: bytes, metadata: Any, status: Any) -> None:
    """G-23, AU-47, AU-48; ER-06: the Go client logs in again after either error."""
    token = _token(guarded, guarded.add_user((BOTH, prefix, b"")))
    client = with_metadata(guarded.anonymous, *((name, value.format(token)) for name, value in metadata))
    for attempt in (
        lambda: client.range(prefix),
        lambda: client.range(prefix, serializable=True),
        lambda: client.put(prefix),
        lambda: client.txn([], [], []) and client.delete(prefix),
    ):
        if status is None:
            attempt()
        else:
            with rejected(status):
                attempt()


@pytest.mark.parametrize("token", ["x", "x.", ".", "x.y", "x.1", "x.0", "x.-1", "x.1.1", "x.18446744073709551616"])
def test_malformed_token_is_rejected(guarded: Guarded, prefix: bytes, token: str) -> None:
    """AU-47: without a wait for an entry."""
    client = with_metadata(guarded.anonymous, ("token", token))
    with rejected(INVALID_TOKEN):
        client.put(prefix)


@pytest.mark.beyond_etcd("etcd waits until the client's deadline")
def test_token_with_an_index_beyond_the_log_is_rejected(guarded: Guarded, prefix: bytes) -> None:
    """AU-44, AU-47."""
    client = with_metadata(guarded.anonymous, ("token", "x.99999999999"))
    with rejected(INVALID_TOKEN):
        client.range(prefix, serializable=True)


def test_concurrent_logins(guarded: Guarded, prefix: bytes) -> None:
    """AU-41: concurrent logins, valid and invalid, each get their own response."""
    names = [guarded.add_user((BOTH, prefix + b"%d" % number, b"")) for number in range(4)]

    def log_in(number: int) -> tuple[int, Client | None]:
        try:
            return number, guarded.login(names[number % 4], "pass" if number % 3 else "wrong")
        except grpc.RpcError as rejection:
            error: Any = rejection
            assert (error.code(), error.details()) == AUTH_FAILED
            return number, None

    with ThreadPoolExecutor(8) as pool:
        responses = list(pool.map(log_in, range(24)))
    for number, client in responses:
        assert (client is None) is (number % 3 == 0)
        if client is not None:
            client.put(prefix + b"%d" % (number % 4))


def test_login_ignores_a_stale_token(guarded: Guarded) -> None:
    """AU-40: clients that log in again still send their old token."""
    stale = with_metadata(guarded.anonymous, ("token", "invalid.1"))
    assert Admin(stale).token(guarded.add_user(), "pass")


def test_password_change_invalidates_tokens(guarded: Guarded, prefix: bytes) -> None:
    """AU-22; other users' tokens stay valid."""
    name, other = guarded.add_user((BOTH, prefix, b"")), guarded.new_user((BOTH, prefix, b""))
    user = guarded.login(name)
    user.put(prefix)
    guarded.admin.change_password(name, "other")
    with rejected(INVALID_TOKEN):
        user.put(prefix)
    other.put(prefix)
    guarded.login(name, "other").put(prefix)


def test_simple_token_uses_current_permissions(guarded: Guarded, prefix: bytes) -> None:
    """AU-43, AU-76: a simple token only identifies its user."""
    name = guarded.add_user()
    user = guarded.login(name)
    guarded.admin.permit(name, BOTH, prefix)
    user.put(prefix)
    guarded.admin.add_role(f"{name}-more")
    user.put(prefix)


# --- lifetimes --------------------------------------------------------------------------------------------------------


@pytest.mark.slow
def test_unused_token_expires(start_server: StartServer, connected: Connected) -> None:
    """AU-43: each use resets its TTL."""
    guarded = Guarded(connected(start_server(CHEAP_HASHES, f"--auth-token-ttl={TTL_S}")))
    name = guarded.add_user((BOTH, b"k", b""))
    used_s = time.monotonic()
    user, idle = guarded.login(name), guarded.login(name)

    def use() -> None:
        nonlocal user, used_s
        before_s, used_s = used_s, time.monotonic()
        try:
            user.put(b"k")
        except grpc.RpcError:
            if time.monotonic() - before_s < TTL_S:
                raise
            user = guarded.login(name)  # a pause of the machine has left it unused for a whole TTL

    idle.put(b"k")
    started = time.monotonic()
    while time.monotonic() - started < 3 * TTL_S:
        use()
        time.sleep(TTL_S / 8)
    with rejected(INVALID_TOKEN):
        idle.put(b"k")
    use()
    time.sleep(TTL_S + 2)
    with rejected(INVALID_TOKEN):
        user.put(b"k")


@pytest.mark.beyond_etcd("AU-43: etcd creates them again when it replays its WAL")
def test_crash_revives_no_token(start_server: StartServer, connected: Connected) -> None:
    """AU-43: the WAL does not show which tokens have expired."""
    server = start_server(CHEAP_HASHES)
    guarded = Guarded(connected(server))
    root = guarded.login("root", "secret")
    server.kill9()
    server.start()
    guarded.login("root", "secret").put(b"k")
    with rejected(INVALID_TOKEN):
        root.put(b"k")


def test_restart_invalidates_simple_tokens_but_keeps_users(start_server: StartServer, connected: Connected) -> None:
    """AU-02, AU-43."""
    server = start_server(CHEAP_HASHES)
    client = connected(server)
    guarded = Guarded(client)
    name = guarded.add_user((BOTH, b"k", b""))
    user = guarded.login(name)
    user.put(b"k")
    before = guarded.admin.revision()
    # A restart replays only entries after these.
    for _ in range(3):
        user.put(b"k")
    server.terminate()
    server.start()
    with rejected(USER_EMPTY):
        client.put(b"k")
    with rejected(INVALID_TOKEN):
        user.put(b"k")
    user, root = guarded.login(name), Admin(guarded.login("root", "secret"))
    user.put(b"k")
    assert root.revision() == before
    assert root.permissions(name) == [(BOTH, b"k", b"")]
    assert root.users() == sorted([name, "root"])
    server.kill9()
    server.start()
    with rejected(AUTH_FAILED):
        guarded.login(name, "wrong")
    guarded.login(name).put(b"k")


# --- signed tokens ----------------------------------------------------------------------------------------------------

KEYS: dict[str, Callable[[], Any]] = {
    "RS256": lambda: rsa.generate_private_key(65537, 2048),
    "PS384": lambda: rsa.generate_private_key(65537, 2048),
    "ES256": lambda: ec.generate_private_key(ec.SECP256R1()),
    "EdDSA": ed25519.Ed25519PrivateKey.generate,
}


def _write_keys(directory: Path, method: str) -> tuple[Path, Path]:
    """Files of the private and of the public key."""
    private, public = directory / "private", directory / "public"
    if method == "HS256":
        private.write_bytes(b"a secret of more than thirty-two bytes")
        return private, private
    key = KEYS[method]()
    private.write_bytes(key.private_bytes(Encoding.PEM, PrivateFormat.PKCS8, NoEncryption()))
    public.write_bytes(key.public_key().public_bytes(Encoding.PEM, PublicFormat.SubjectPublicKeyInfo))
    return private, public


@pytest.mark.beyond_etcd("3.5.1 has another error for an outdated token, and has no EdDSA")
@pytest.mark.parametrize("method", [*(pytest.param(each, marks=pytest.mark.slow) for each in KEYS), "HS256"])
def test_signed_tokens(
    start_server: StartServer,
    connected: Connected,
    tmp_path: Path,
    method: str,
) -> None:
    """AU-45, AU-46, AU-47: the claims are the user, the auth revision and the expiry. W-24."""
    private, public = _write_keys(tmp_path, method)
    keys = f"priv-key={private}" if method == "HS256" else f"pub-key={public},priv-key={private}"
    guarded = Guarded(connected(start_server(CHEAP_HASHES, f"--auth-token=jwt,{keys},sign-method={method},ttl=1m")))
    name = guarded.add_user((BOTH, b"k", b""))
    token = Admin(guarded.anonymous).token(name, "pass")
    claims = jwt.decode(token, jwt.Key.load(public.read_bytes(), method))
    assert (claims["username"], 50 < claims["exp"] - time.time() <= 61) == (name, True)
    user = with_metadata(guarded.anonymous, ("token", token))
    user.put(b"k")
    assert user.only(b"k").key == b"k"
    with_metadata(guarded.anonymous, ("authorization", token)).put(b"k")
    root = Admin(guarded.login("root", "secret"))
    assert claims["revision"] == root.revision()
    root.add_role("any change")
    for attempt in (lambda: user.put(b"k"), lambda: user.range(b"k"), lambda: user.range(b"k", serializable=True)):
        with rejected(OLD_REVISION):
            attempt()
    with user.watch() as stream:
        assert stream.create(b"k").cancel_reason == f"rpc error: code = InvalidArgument desc = {OLD_REVISION[1]}"
    current = root_revision = Admin(guarded.login("root", "secret")).revision()

    def signed(key: Path = private, by: str = method, **changes: Any) -> Client:
        claims = {"username": name, "revision": current, "exp": time.time() + 60} | changes
        return with_metadata(guarded.anonymous, ("token", jwt.encode(claims, jwt.Key.load(key.read_bytes(), by))))

    signed().put(b"k")
    assert root_revision == claims["revision"] + 1
    with rejected(INVALID_TOKEN):
        signed(exp=time.time() - 60).put(b"k")
    other = tmp_path / "other"
    other.mkdir()
    with rejected(INVALID_TOKEN):
        signed(key=_write_keys(other, method)[0] if method != "HS256" else _odd_secret(other)).put(b"k")


def _odd_secret(directory: Path) -> Path:
    path = directory / "private"
    path.write_bytes(b"another secret of more than thirty-two bytes")
    return path


def test_a_signed_token_outlives_a_restart(start_server: StartServer, connected: Connected, tmp_path: Path) -> None:
    """AU-45: no member has to remember it."""
    private, public = _write_keys(tmp_path, "ES256")
    server = start_server(CHEAP_HASHES, f"--auth-token=jwt,pub-key={public},priv-key={private},sign-method=ES256")
    guarded = Guarded(connected(server))
    root = guarded.login("root", "secret")
    root.put(b"k")
    server.terminate()
    server.start()
    root.put(b"k")


def test_a_member_without_the_private_key_issues_no_tokens(
    start_server: StartServer, connected: Connected, tmp_path: Path
) -> None:
    """AU-45, G-57."""
    private, public = _write_keys(tmp_path, "RS256")
    client = connected(start_server(CHEAP_HASHES, f"--auth-token=jwt,pub-key={public},sign-method=RS256"))
    admin = Admin(client)
    admin.add_user("root", "secret")
    admin.grant_role("root", "root")
    admin.enable()
    with rejected(AUTH_FAILED):
        admin.token("root", "wrong")
    with pytest.raises(grpc.RpcError) as raised:
        admin.token("root", "secret")
    error: Any = raised.value
    assert error.code() is Code.UNKNOWN
    assert "verify-only" in error.details()
    claims = {"username": "root", "revision": 3, "exp": time.time() + 60}
    root = with_metadata(client, ("token", jwt.encode(claims, jwt.Key.load(private.read_bytes(), "RS256"))))
    assert Admin(root).users() == ["root"]


@pytest.mark.beyond_etcd("raftkv's own messages")
@pytest.mark.slow
def test_unusable_jwt_keys_fail_startup(start_server: StartServer, subject_program: Program, tmp_path: Path) -> None:
    """AU-45: the error names the problem, and no data directory is created."""
    private, public = _write_keys(tmp_path, "ES256")
    missing = tmp_path / "missing"
    for setting, text in (
        (f"jwt,priv-key={missing},sign-method=RS256", "cannot be read: No such file or directory"),
        (f"jwt,priv-key={private},sign-method=RS256", "is not an RSA key, which RS256 needs"),
        (f"jwt,pub-key={public},sign-method=ES384", "is on the curve secp256r1, and ES384 needs secp384r1"),
        (f"jwt,pub-key={private},sign-method=ES256", "It must contain a public key or certificate"),
        ("jwt,sign-method=ES256", "--auth-token: jwt needs a key file"),
    ):
        server = Server(subject_program, tmp_path / "member", [f"--auth-token={setting}"])
        server.skips_search = False  # which would create the directory
        with pytest.raises(ServerNotServingError) as caught:
            server.start()
        assert text in str(caught.value)
        assert server.wait_exit() == 1
        assert not server.data_dir.exists()
