"""TLS on the server's port: client certificates, protocols, and changed files."""

from __future__ import annotations

import asyncio
import datetime
import logging
import socket
import ssl
import subprocess
import sys
from collections.abc import Callable
from pathlib import Path
from typing import Any

import grpc
import pytest
from cryptography import x509
from cryptography.hazmat.primitives import hashes
from cryptography.hazmat.primitives.asymmetric import ec
from cryptography.hazmat.primitives.serialization import Encoding
from cryptography.x509.oid import NameOID

from raftkv.rpc.channel import Channel, ChannelState
from raftkv.rpc.codes import Code, RpcError
from raftkv.rpc.grpcio import tls as grpcio_tls
from raftkv.rpc.http2.frames import PREFACE
from raftkv.rpc.tls.contexts import client_tls, server_tls
from raftkv.rpc.tls.layer import TlsLayer
from raftkv.rpc.tls.names import common_name_in
from raftkv.rpc.tls.settings import TlsFilesError, TlsSettings
from raftkv.system.certificates import create_ca, issue
from tests.support.async_waiting import until
from tests.support.certificates import CLIENT_AUTH, SERVER_AUTH, Authority, Pair, write
from tests.support.cycles import cyclic_garbage
from tests.support.patience import PATIENCE_S
from tests.support.permissions import UNPRIVILEGED
from tests.unit.rpc.tls_kit import (
    LIMITS,
    WHO,
    TlsServer,
    caller,
    context_of,
    credentials_of,
    serving,
    settings,
)

EVENT_LOOPS = ["uvloop"]
UNARY = b"/test.Echo/Unary"
EXPIRED = datetime.timedelta(days=-1)
VERSION_2, VERSION_3 = bytes.fromhex("a003020101"), bytes.fromhex("a003020102")
"""In DER."""
ALL_SERVERS = pytest.mark.parametrize("kind", ["native", "grpcio"])


async def rejection_of(server: TlsServer, *args: Any, **more: Any) -> str:
    """Why our channel cannot connect."""
    with pytest.raises(RpcError) as caught:
        await server.who(*args, **more)
    assert caught.value.code in (Code.UNAVAILABLE, Code.UNAUTHENTICATED)
    return caught.value.text


# --- client certificates (TLS-03 to TLS-06) ---------------------------------------------------------------------------


@ALL_SERVERS
async def test_tls_03_a_client_certificate_is_required_and_verified(
    authority: Authority, server_pair: Pair, tmp_path: Path, kind: str
) -> None:
    """Handlers see its common name (AU-60)."""
    stranger = Authority(tmp_path / "other").client("mallory")
    expired = authority.client("old", valid=EXPIRED)
    for_servers = authority.issue("no-client", "no-client", usages=(SERVER_AUTH,))

    async with serving(settings(authority, server_pair), kind) as server:
        assert await server.who(caller(authority, authority.client("alice"))) == "alice"
        for pair in (None, stranger, expired, for_servers):
            assert "TLS: " in await rejection_of(server, caller(authority, pair)) or kind == "grpcio"
        assert await server.who(caller(authority, authority.client("bob"))) == "bob"


@ALL_SERVERS
async def test_without_verification_clients_have_no_name(authority: Authority, server_pair: Pair, kind: str) -> None:
    """Even if they send a certificate: it was not verified."""
    async with serving(settings(authority, server_pair, wants_client_cert=False, ca_file=""), kind) as server:
        assert await server.who(caller(authority)) == "nobody"
        assert await server.who(caller(authority, authority.client("alice"))) == "nobody"


def test_au_60_last_common_name_is_used() -> None:
    """As in Go. Active Directory issues certificates for `CN=Users, CN=ann`."""
    subject = [("domainComponent", "example"), ("commonName", "Users"), ("commonName", "ann")]
    assert common_name_in({"subject": tuple((each,) for each in subject)}) == "ann"


def test_au_60_grpcio_server_uses_the_last_common_name_too(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    authority = Authority(tmp_path)
    names = x509.Name([x509.NameAttribute(NameOID.COMMON_NAME, each) for each in ("Users", "ann")])
    monkeypatch.setattr("raftkv.system.certificates.subject", lambda _name: names)
    assert grpcio_tls.common_name_in({"x509_pem_cert": [authority.issue("ann").cert.read_bytes()]}) == "ann"
    assert grpcio_tls.common_name_in({}) is None


def test_a_certificate_that_cannot_be_read_names_no_user_with_grpcio(tmp_path: Path) -> None:
    """An exception here would fail every call of that client."""
    certificate = x509.load_pem_x509_certificate(Authority(tmp_path).issue("odd", "joerg").cert.read_bytes())
    der = certificate.public_bytes(Encoding.DER)
    for odd in (der.replace(b"joerg", b"j\xf6\xf6rg"), der.replace(VERSION_3, VERSION_2)):
        assert grpcio_tls.common_name_in({"x509_pem_cert": [ssl.DER_cert_to_PEM_cert(odd).encode()]}) is None


async def test_unparsable_certificate_version_closes_only_its_connection(
    authority: Authority, server_pair: Pair
) -> None:
    """OpenSSL accepts it, and the library that reads its serial number does not."""
    alice, bob = authority.client("alice"), authority.client("bob")
    _make_old(authority, alice)

    async with serving(settings(authority, server_pair, crl_file=str(authority.revoke(1)))) as server:
        reader, writer = await server.open(context_of(authority, alice))
        assert await reader.read() == b""
        writer.close()
        assert await server.who(caller(authority, bob)) == "bob"


def _make_old(authority: Authority, pair: Pair) -> None:
    """Give a certificate version 2, and a new signature of the same length."""
    certificate, signature = x509.load_pem_x509_certificate(pair.cert.read_bytes()), b""
    content = certificate.tbs_certificate_bytes.replace(VERSION_3, VERSION_2)
    while len(signature) != len(certificate.signature):
        signature = authority._pair.key.sign(content, ec.ECDSA(hashes.SHA256()))
    old = certificate.public_bytes(Encoding.DER).replace(certificate.tbs_certificate_bytes, content)
    write(pair.cert, ssl.DER_cert_to_PEM_cert(old.replace(certificate.signature, signature)).encode())


@ALL_SERVERS
@pytest.mark.parametrize("form", [Encoding.PEM, Encoding.DER])
async def test_tls_04_revoked_certificates_are_rejected(
    authority: Authority, server_pair: Pair, kind: str, form: Encoding
) -> None:
    """A changed revocation list is loaded, whether it revokes more certificates or fewer."""
    alice, bob = authority.client("alice"), authority.client("bob")
    crl = authority.revoke(alice.serial, form=form)

    async with serving(settings(authority, server_pair, crl_file=str(crl)), kind) as server:
        assert await server.who(caller(authority, bob)) == "bob"
        await rejection_of(server, caller(authority, alice))
        authority.revoke(bob.serial, form=form)
        await rejection_of(server, caller(authority, bob))
        assert await server.who(caller(authority, alice)) == "alice"


async def test_tls_04_a_revoked_intermediate_ca_invalidates_its_certificates(
    authority: Authority, server_pair: Pair
) -> None:
    below = authority.subordinate("below")
    alice = below.client("alice")
    write(alice.cert, alice.cert.read_bytes() + below.ca.read_bytes())
    crl = authority.revoke(1)

    async with serving(settings(authority, server_pair, crl_file=str(crl))) as server:
        assert await server.who(caller(authority, alice)) == "alice"
        authority.revoke(below.serial)
        await rejection_of(server, caller(authority, alice))


@ALL_SERVERS
async def test_tls_05_allowed_host_names(authority: Authority, server_pair: Pair, kind: str) -> None:
    """They match the names in the certificate, including wildcards, but not its common name."""
    matching = [
        authority.issue(f"fit{number}", "x", names=[name], usages=(CLIENT_AUTH,))
        for number, name in enumerate(("one.example", "*.two.example", "10.0.0.9"))
    ]
    others = [
        authority.issue("cn-only", "one.example", names=(), usages=(CLIENT_AUTH,)),
        authority.issue("deeper", "x", names=["*.b.two.example", "10.0.0.90"], usages=(CLIENT_AUTH,)),
    ]
    allowed = ("one.example", "a.two.example", "10.0.0.9")

    async with serving(settings(authority, server_pair, allowed_hostnames=allowed), kind) as server:
        for pair in matching:
            assert await server.who(caller(authority, pair)) == "x"
        for pair in others:
            await rejection_of(server, caller(authority, pair))


async def test_tls_05_servers_and_clients_check_allowed_common_names(authority: Authority, server_pair: Pair) -> None:
    m2, m3 = authority.client("m2"), authority.client("m3")

    async with serving(settings(authority, server_pair, allowed_cns=("m1", "m2"))) as server:
        assert await server.who(caller(authority, m2)) == "m2"
        await rejection_of(server, caller(authority, m3))
        assert await server.who(caller(authority, m2, allowed_cns=("server",))) == "m2"
        text = await rejection_of(server, caller(authority, m2, allowed_cns=("m1",)))
        assert text.endswith("TLS: the certificate's common name 'server' is not allowed")


@pytest.mark.parametrize(
    ("names", "admitted"),
    [
        (["127.0.0.1"], True),
        (["::ffff:127.0.0.1"], True),
        (["localhost"], True),
        (["10.9.8.7", "localhost"], True),
        ([], True),
        (["10.9.8.7"], False),
        (["no-such-host.invalid"], False),
        (["*.invalid"], False),
    ],
)
async def test_tls_06_a_member_must_connect_from_an_address_in_its_certificate(
    authority: Authority, server_pair: Pair, monkeypatch: pytest.MonkeyPatch, names: list[str], admitted: bool
) -> None:
    monkeypatch.setattr("raftkv.rpc.tls.checks.addresses_of", lambda name: ["127.0.0.1"] if name == "localhost" else [])
    monkeypatch.setattr("raftkv.rpc.tls.checks.names_of", lambda _address: ["localhost"])
    pair = authority.issue("member", "m2", names=names)

    async with serving(settings(authority, server_pair, checks_address=True)) as server:
        if admitted:
            assert await server.who(caller(authority, pair)) == "m2"
        else:
            await rejection_of(server, caller(authority, pair))
        assert server.stats.tls_handshakes_failed == (not admitted)


async def test_the_client_verifies_the_server(authority: Authority, server_pair: Pair, tmp_path: Path) -> None:
    """Its CA and its name, unless the client skips the verification."""
    other = Authority(tmp_path / "other")

    async with serving(settings(authority, server_pair, wants_client_cert=False)) as server:
        assert "unable to get local issuer" in await rejection_of(server, caller(other))
        assert "Hostname mismatch" in await rejection_of(server, caller(authority), server_hostname="elsewhere")
        assert "TLS: " in await rejection_of(server, caller(authority), server_hostname=".nowhere")
        assert await server.who(caller(authority), server_hostname="localhost") == "nobody"
        assert await server.who(client_tls(TlsSettings(skips_verification=True)), server_hostname="x") == "nobody"


# --- protocols, versions, cipher suites (H-03, H-05, TLS-07) ----------------------------------------------------------


async def http_get(server: TlsServer, context: ssl.SSLContext) -> tuple[str | None, bytes]:
    """The protocol from ALPN, and the response to an HTTP/1.1 request."""
    reader, writer = await server.open(context)
    writer.write(b"GET / HTTP/1.1\r\nHost: x\r\nConnection: close\r\n\r\n")
    response = await reader.read()
    chosen = writer.get_extra_info("ssl_object").selected_alpn_protocol()
    writer.close()
    return chosen, response


async def test_h_03_alpn_chooses_the_protocol(authority: Authority, server_pair: Pair) -> None:
    alice = authority.client("alice")

    async with serving(settings(authority, server_pair)) as server:
        for alpn, expected in (((), None), (("http/1.1",), "http/1.1"), (("spdy",), None)):
            chosen, response = await http_get(server, context_of(authority, alice, alpn))
            assert chosen == expected
            assert response.startswith(b"HTTP/1.1 200")
            assert response.endswith(b"page for alice")
        for start in (PREFACE, PREFACE[:5]):
            reader, writer = await server.open(context_of(authority, alice))
            writer.write(start + b"\r\n\r\n")
            assert not (await reader.read()).startswith(b"\x00")  # no SETTINGS: the client must ask for HTTP/2
            writer.close()
        reader, writer = await server.open(context_of(authority, alice, ("http/1.1", "h2")))
        assert writer.get_extra_info("ssl_object").selected_alpn_protocol() == "h2"
        writer.write(b"GET / HTTP/1.1\r\n\r\n")
        # The negotiated protocol counts: no HTTP/1 response, but GOAWAY for an invalid preface.
        assert not (await reader.read()).startswith(b"HTTP/")
        assert server.stats.protocol_errors == 3
        writer.close()


async def test_h_03_grpcio_clients(authority: Authority, server_pair: Pair) -> None:
    async with serving(settings(authority, server_pair)) as server:
        credentials = credentials_of(authority, authority.client("alice"))
        async with grpc.aio.secure_channel(f"127.0.0.1:{server.port}", credentials) as channel:
            assert await channel.unary_unary(WHO.decode())(b"") == b"alice"
            body = bytes(range(256)) * 5000
            assert await channel.unary_unary(UNARY.decode())(body) == body


async def test_h_05_first_byte_distinguishes_tls_from_plaintext(authority: Authority, server_pair: Pair) -> None:
    async with serving(settings(authority, server_pair), allow_plaintext=True) as server:
        assert await server.who(caller(authority, authority.client("alice"))) == "alice"
        async with server.channel(None) as channel:
            assert await channel.unary_future(WHO, b"", PATIENCE_S) == b"nobody"
        reader, writer = await asyncio.open_connection("127.0.0.1", server.port)
        writer.write(b"GET / HTTP/1.1\r\nHost: x\r\nConnection: close\r\n\r\n")
        assert (await reader.read()).endswith(b"page for None")
        writer.close()
        await until(lambda: server.listener.connections == 0)


async def test_h_06_tls_on_a_unix_socket(authority: Authority, server_pair: Pair, tmp_path: Path) -> None:
    """It has no host name: the certificate must be for localhost, or for the name that the client expects."""
    path = str(tmp_path / "socket")

    loop = asyncio.get_running_loop()
    async with serving(settings(authority, server_pair, checks_address=True)) as server:
        sock = socket.socket(socket.AF_UNIX)
        sock.bind(path)
        await server.listener.start(sock, server.tls)
        member = authority.issue("member", "m2", names=["10.9.8.7"])
        channel = Channel(loop, "", 0, path=path, tls=caller(authority, member))
        assert await channel.unary_future(WHO, b"", PATIENCE_S) == b"m2"  # no address to check (TLS-06)
        channel.close()
        other = Channel(loop, "", 0, path=path, tls=caller(authority, member), server_hostname="elsewhere")
        with pytest.raises(RpcError, match=f"connecting to {path}: TLS: Hostname mismatch"):
            await other.unary_future(WHO, b"", PATIENCE_S)
        other.close()


async def test_plain_text_gets_nothing_on_a_tls_port(authority: Authority, server_pair: Pair) -> None:
    async with serving(settings(authority, server_pair)) as server:
        for start in (b"GET / HTTP/1.1\r\nHost: x\r\n\r\n", PREFACE, b"\x16", bytes(3000)):
            reader, writer = await asyncio.open_connection("127.0.0.1", server.port)
            writer.write(start)
            writer.write_eof()
            response = await reader.read()
            assert not response.startswith((b"HTTP/", b"\x00"))
            writer.close()
        await until(lambda: server.stats.tls_handshakes_failed == 4)
        assert server.stats.connections_accepted == 0


async def test_tls_07_versions(authority: Authority, server_pair: Pair) -> None:
    cases = [
        ({}, "TLS1.2", "TLS1.2", "TLSv1.2"),
        ({}, "TLS1.3", "TLS1.3", "TLSv1.3"),
        ({"min_version": "TLS1.3"}, "TLS1.2", "TLS1.2", None),
        ({"max_version": "TLS1.2"}, "TLS1.2", "TLS1.3", "TLSv1.2"),
        ({"max_version": "TLS1.2"}, "TLS1.3", "TLS1.3", None),
    ]
    versions = {"TLS1.2": ssl.TLSVersion.TLSv1_2, "TLS1.3": ssl.TLSVersion.TLSv1_3}

    for more, oldest, newest, expected in cases:
        async with serving(settings(authority, server_pair, wants_client_cert=False, **more)) as server:
            context = context_of(authority)
            context.minimum_version, context.maximum_version = versions[oldest], versions[newest]
            if expected is None:
                with pytest.raises(ssl.SSLError):
                    await server.open(context)
                continue
            _, writer = await server.open(context)
            assert writer.get_extra_info("ssl_object").version() == expected
            writer.close()


def test_tls_07_nothing_older_than_1_2(authority: Authority, server_pair: Pair) -> None:
    tls = server_tls(settings(authority, server_pair))
    assert tls.loaded.context.minimum_version is ssl.TLSVersion.TLSv1_2


async def test_tls_07_cipher_suites(authority: Authority, server_pair: Pair) -> None:
    suite = "TLS_ECDHE_ECDSA_WITH_CHACHA20_POLY1305"

    more: dict[str, Any] = {"wants_client_cert": False, "cipher_suites": (suite, "TLS_AES_128_GCM_SHA256")}
    async with serving(settings(authority, server_pair, **more)) as server:
        context = context_of(authority)
        context.maximum_version = ssl.TLSVersion.TLSv1_2
        _, writer = await server.open(context)
        assert writer.get_extra_info("ssl_object").cipher()[0] == "ECDHE-ECDSA-CHACHA20-POLY1305"
        writer.close()
        context.set_ciphers("ECDHE-ECDSA-AES256-GCM-SHA384")
        with pytest.raises(ssl.SSLError):
            await server.open(context)


# --- files that change (TLS-02) ---------------------------------------------------------------------------------------


async def serial_of(server: TlsServer, authority: Authority, pair: Pair | None) -> int:
    _, writer = await server.open(context_of(authority, pair))
    certificate: dict[str, Any] = writer.get_extra_info("ssl_object").getpeercert()
    writer.close()
    return int(certificate["serialNumber"], 16)


async def test_tls_02_a_new_certificate_is_used_at_the_next_handshake(authority: Authority, server_pair: Pair) -> None:
    """Open connections keep the old one."""
    alice = authority.client("alice")

    async with serving(settings(authority, server_pair)) as server:
        assert await serial_of(server, authority, alice) == server_pair.serial
        async with server.channel(caller(authority, alice)) as channel:
            await channel.unary_future(WHO, b"", PATIENCE_S)
            second = authority.server()
            assert await serial_of(server, authority, alice) == second.serial
            assert await channel.unary_future(WHO, b"", PATIENCE_S) == b"alice"
        assert (server.tls.loaded.serial, server.tls.reloads, server.tls.reload_failures) == (second.serial, 1, 0)


async def test_tls_02_a_new_ca_replaces_the_old_one(authority: Authority, server_pair: Pair, tmp_path: Path) -> None:
    other = Authority(tmp_path / "other")
    bundle = tmp_path / "bundle.pem"
    write(bundle, authority.ca.read_bytes())

    async with serving(settings(authority, server_pair, ca_file=str(bundle))) as server:
        old, new = authority.client("old"), other.client("new")
        await rejection_of(server, caller(authority, new))
        write(bundle, authority.ca.read_bytes() + other.ca.read_bytes())
        assert await server.who(caller(authority, new)) == "new"
        assert await server.who(caller(authority, old)) == "old"
        write(bundle, other.ca.read_bytes())
        await rejection_of(server, caller(authority, old))
        assert await server.who(caller(authority, new)) == "new"


async def test_tls_02_a_client_uses_its_new_certificate_too(authority: Authority, server_pair: Pair) -> None:
    async with serving(settings(authority, server_pair)) as server:
        tls = caller(authority, authority.issue("rotating", "before"))
        assert await server.who(tls) == "before"
        authority.issue("rotating", "after")
        assert await server.who(tls) == "after"


@ALL_SERVERS
async def test_tls_02_invalid_files_leave_the_old_ones_in_use(
    authority: Authority, server_pair: Pair, kind: str, caplog: pytest.LogCaptureFixture
) -> None:
    whole = server_pair.cert.read_bytes()

    async with serving(settings(authority, server_pair), kind) as server:
        alice = caller(authority, authority.client("alice"))
        write(server_pair.cert, whole[: len(whole) // 2])
        assert await server.who(alice) == "alice"
        await until(lambda: server.tls.reload_failures == 1)
        server_pair.cert.unlink()
        assert await server.who(alice) == "alice"
        await until(lambda: server.tls.reload_failures == 2)
        second = authority.server()
        assert await server.who(alice) == "alice"
        await until(lambda: server.tls.loaded.serial == second.serial)
        assert server.tls.reloads == 1
    logged = [record.__dict__["kv"] for record in caplog.records if record.levelno == logging.ERROR]
    assert [each["problem"].partition(str(server_pair.cert))[2] for each in logged] == [
        " contains no PEM certificate",
        " cannot be read: No such file or directory",
    ]
    assert all(each["hint"] for each in logged)


def test_tls_02_files_are_reloaded_once_they_become_readable(server_pair: Pair) -> None:
    """A new key that only its owner could read, until the operator corrected that."""
    code = """
import os, shutil, sys
from raftkv.rpc.tls.settings import TlsSettings
from raftkv.rpc.tls.contexts import server_tls
cert, key = sys.argv[1:]
tls = server_tls(TlsSettings(cert_file=cert, key_file=key))
shutil.copyfile(key, key + ".new")
os.chmod(key + ".new", 0)
os.replace(key + ".new", key)
tls.current()
os.chmod(key, 0o600)
tls.current()
print(tls.reload_failures, tls.reloads)
"""
    argv = [*UNPRIVILEGED, sys.executable, "-c", code, str(server_pair.cert), str(server_pair.key)]
    assert subprocess.run(argv, check=True, stdout=subprocess.PIPE, text=True).stdout.split() == ["1", "1"]


async def test_a_change_is_noticed_without_a_handshake(authority: Authority, server_pair: Pair) -> None:
    """So that the log shows an error before the first client fails."""
    async with serving(settings(authority, server_pair)) as server:
        write(server_pair.key, b"nonsense")
        await until(lambda: server.tls.reload_failures == 1)


def test_the_expiry_of_the_certificate_is_known(authority: Authority, server_pair: Pair) -> None:
    tls = server_tls(settings(authority, server_pair))
    assert tls.loaded.expiry is not None
    left_s = tls.loaded.expiry.time_s - datetime.datetime.now(datetime.UTC).timestamp()
    assert 86_000 < left_s <= 86_400
    assert client_tls(TlsSettings(ca_file=str(authority.ca))).loaded.expiry is None


def test_the_expiry_of_the_ca_file_and_of_the_revocation_list_is_known(
    authority: Authority, server_pair: Pair, tmp_path: Path
) -> None:
    """For a bundle, the expiry of its first certificate to expire."""
    tls = server_tls(settings(authority, server_pair, crl_file=str(authority.revoke())))
    ca = x509.load_pem_x509_certificate(authority.ca.read_bytes())
    list_ = x509.load_pem_x509_crl(authority.crl.read_bytes())
    assert list_.next_update_utc is not None
    assert tls.loaded.ca_expiry.time_s == ca.not_valid_after_utc.timestamp()
    assert tls.loaded.crl_next_update_s == list_.next_update_utc.timestamp()
    later = Authority(tmp_path / "later")
    bundle = tmp_path / "bundle.pem"
    write(bundle, later.ca.read_bytes() + authority.ca.read_bytes())
    tls = server_tls(settings(authority, server_pair, ca_file=str(bundle)))
    assert tls.loaded.ca_expiry.time_s == ca.not_valid_after_utc.timestamp()
    assert tls.loaded.crl_next_update_s is None
    assert client_tls(TlsSettings(skips_verification=True)).loaded.ca_expiry is None


@pytest.mark.parametrize(
    ("own_days", "other", "intermediate_days", "days"),
    [
        (5, ("own", "same key", 90), None, 90),
        (5, ("own", "new key", 90), None, 5),
        (90, ("old", "new key", -5), None, 90),
        (90, ("of clients", "new key", 5), None, 5),
        (-5, ("next", "new key", 90), None, -5),
        (90, ("next", "new key", 90), 7, 7),
    ],
    ids=["renewed", "replaced", "left over", "another", "expired in use", "intermediate"],
)
def test_the_ca_that_expires_next_is_one_that_matters(
    authority: Authority, own_days: int, other: tuple[str, str, int], intermediate_days: int | None, days: int
) -> None:
    day, (name, key, other_days) = datetime.timedelta(days=1), other
    own = create_ca("own", own_days * day, path_length=None)
    second = create_ca(name, other_days * day, key=own.key if key == "same key" else None)
    issuer = create_ca("intermediate", intermediate_days * day, issuer=own) if intermediate_days else own
    pair, leaf = authority.server(), issue(issuer, "server", ["localhost"], day)
    leaf.save(pair.cert, pair.key)
    write(pair.cert, leaf.cert_pem + (issuer.cert_pem if intermediate_days else b""))
    write(authority.ca, own.cert_pem + second.cert_pem)
    expiry_s = server_tls(settings(authority, pair)).loaded.ca_expiry.time_s
    assert round((expiry_s - datetime.datetime.now(datetime.UTC).timestamp()) / 86400) == days


def test_a_superseded_ca_counts_only_while_our_chain_uses_it(authority: Authority) -> None:
    """SPIRE and trust-manager keep it in the bundle until it expires."""
    day, pair = datetime.timedelta(days=1), authority.server()
    old, new = create_ca("ca", 2 * day, backdate=88 * day), create_ca("ca", 60 * day, backdate=30 * day)
    write(authority.ca, old.cert_pem + new.cert_pem)
    for issuer in (old, new):
        issue(issuer, "server", ["localhost"], day, backdate=day).save(pair.cert, pair.key)
        loaded = server_tls(settings(authority, pair)).loaded
        assert loaded.ca_expiry.time_s == issuer.cert.not_valid_after_utc.timestamp()
        assert (loaded.expiry.lifetime_s, loaded.ca_expiry.lifetime_s) == (2 * 86400, 90 * 86400)
    of_clients = create_ca("clients", 2 * day, backdate=88 * day)
    write(authority.ca, of_clients.cert_pem + new.cert_pem)
    loaded = server_tls(settings(authority, pair)).loaded
    assert loaded.ca_expiry.time_s == of_clients.cert.not_valid_after_utc.timestamp(), "another name is no successor"
    write(authority.ca, old.cert_pem + new.cert_pem)
    loaded = server_tls(settings(authority, authority.server())).loaded
    assert loaded.ca_expiry.time_s == old.cert.not_valid_after_utc.timestamp(), "the clients may not have moved on"


@pytest.mark.parametrize(("root_days", "intermediate_days", "lifetime_days"), [(20, 1, 3020), (40, 1, 2), (20, -1, 1)])
def test_a_short_lived_intermediate_ca_does_not_hide_its_root(
    authority: Authority, root_days: int, intermediate_days: int, lifetime_days: int
) -> None:
    day, pair = datetime.timedelta(days=1), authority.server()
    root = create_ca("root", root_days * day, path_length=None, backdate=3000 * day)
    intermediate = create_ca("intermediate", intermediate_days * day, issuer=root, backdate=day)
    leaf = issue(intermediate, "server", ["localhost"], day)
    leaf.save(pair.cert, pair.key)
    write(pair.cert, leaf.cert_pem + intermediate.cert_pem)
    write(authority.ca, root.cert_pem)
    assert server_tls(settings(authority, pair)).loaded.ca_expiry.lifetime_s == lifetime_days * 86400


def test_a_problem_lasts_as_long_as_its_cause(authority: Authority, server_pair: Pair, tls_clock: Any) -> None:
    tls, key = server_tls(settings(authority, server_pair)), server_pair.key.read_bytes()
    write(server_pair.key, authority.client("other").key.read_bytes())
    for _ in range(3):
        tls.current()
        assert tls.problem == f"--key-file {server_pair.key} does not match --cert-file {server_pair.cert}"
        tls_clock.now += 3600
    write(server_pair.key, key)
    tls.current()
    assert (tls.problem, tls.reload_failures) == ("", 1)


# --- files that cannot be used (TLS-01) -------------------------------------------------------------------------------

Breakage = Callable[[Authority, Pair], dict[str, Any]]


def _without_key(authority: Authority, pair: Pair) -> dict[str, Any]:
    pair.key.unlink()
    return {}


def _with_other_key(authority: Authority, pair: Pair) -> dict[str, Any]:
    return {"key_file": str(authority.client("alice").key)}


def _with_passphrase(authority: Authority, pair: Pair) -> dict[str, Any]:
    return {"key_file": str(authority.issue("locked", password=b"secret").key)}


def _swapped(authority: Authority, pair: Pair) -> dict[str, Any]:
    return {"cert_file": str(pair.key), "key_file": str(pair.cert)}


def _key_is_certificate(authority: Authority, pair: Pair) -> dict[str, Any]:
    return {"key_file": str(pair.cert)}


def _ca_is_key(authority: Authority, pair: Pair) -> dict[str, Any]:
    return {"ca_file": str(pair.key)}


def _no_ca(authority: Authority, pair: Pair) -> dict[str, Any]:
    return {"ca_file": "/no/such/ca.pem"}


def _crl_is_ca(authority: Authority, pair: Pair) -> dict[str, Any]:
    return {"crl_file": str(authority.ca)}


def _crl_is_noise(authority: Authority, pair: Pair) -> dict[str, Any]:
    write(authority.crl, b"\x30noise")
    return {"crl_file": str(authority.crl)}


@pytest.mark.parametrize(
    ("breakage", "problem"),
    [
        (_without_key, "--key-file {key} cannot be read: No such file or directory"),
        (_with_other_key, "--key-file {other}/client-alice.key does not match --cert-file {cert}"),
        (_with_passphrase, "--key-file {other}/locked.key is encrypted with a passphrase"),
        (_swapped, "--cert-file {key} contains no PEM certificate"),
        (_key_is_certificate, "--key-file {cert} contains no PEM private key"),
        (_ca_is_key, "--trusted-ca-file {key} cannot be used"),
        (_no_ca, "--trusted-ca-file /no/such/ca.pem cannot be read: No such file or directory"),
        (_crl_is_ca, "--client-crl-file {ca} contains no revocation list"),
        (_crl_is_noise, "--client-crl-file {crl} contains no revocation list"),
    ],
)
def test_tls_01_errors_name_the_file_and_the_problem(
    authority: Authority, server_pair: Pair, breakage: Breakage, problem: str
) -> None:
    more = breakage(authority, server_pair)
    with pytest.raises(TlsFilesError) as caught:
        server_tls(settings(authority, server_pair)._replace(**more))
    paths = {
        "cert": server_pair.cert,
        "key": server_pair.key,
        "other": authority.directory,
        "ca": authority.ca,
        "crl": authority.crl,
    }
    assert caught.value.text.startswith(problem.format(**paths))
    assert caught.value.hint


def test_tls_11_a_certificate_for_another_use_is_reported(
    authority: Authority, caplog: pytest.LogCaptureFixture
) -> None:
    server_only = authority.issue("server-only", usages=(SERVER_AUTH,))
    server_tls(settings(authority, server_only, usages=("serverAuth",)))
    assert not caplog.records
    server_tls(settings(authority, server_only, usages=("serverAuth", "clientAuth")))
    (record,) = caplog.records
    assert record.__dict__["kv"]["missing"] == "clientAuth"


def test_an_expired_certificate_causes_a_warning(authority: Authority, caplog: pytest.LogCaptureFixture) -> None:
    server_tls(settings(authority, authority.server("old", valid=EXPIRED)))
    (record,) = caplog.records
    assert record.getMessage().startswith("certificate has expired")


# --- failed handshakes and broken connections (TLS-10) ----------------------------------------------------------------


async def test_tls_10_slow_handshakes_time_out_and_others_are_served(authority: Authority, server_pair: Pair) -> None:
    async with serving(settings(authority, server_pair)) as server:
        slow = []
        for start in (b"", b"\x16", b"\x16\x03\x01\x02\x00\x01"):
            slow.append(await asyncio.open_connection("127.0.0.1", server.port))
            slow[-1][1].write(start)
        await until(lambda: server.listener.connections == 3)
        assert await server.who(caller(authority, authority.client("alice"))) == "alice"
        server.listener._handshakes.on_tick(asyncio.get_running_loop().time() + LIMITS.handshake_timeout_s + 1)
        for reader, writer in slow:
            assert await reader.read() == b""
            writer.close()
        assert server.stats.handshake_timeouts == 3
        # A connection that sent nothing is not a failed handshake: it may have been a TCP health probe.
        assert server.stats.tls_handshakes_failed == 2
        await until(lambda: server.listener.connections == 0)


async def test_connections_in_a_handshake_count_towards_the_limit(authority: Authority, server_pair: Pair) -> None:
    async with serving(settings(authority, server_pair), limits=LIMITS._replace(max_connections=2)) as server:
        waiting = [await asyncio.open_connection("127.0.0.1", server.port) for _ in range(2)]
        await until(lambda: server.listener.connections == 2)
        reader, writer = await asyncio.open_connection("127.0.0.1", server.port)
        with pytest.raises((ConnectionError, asyncio.IncompleteReadError)):
            await reader.readexactly(1)
        writer.close()
        assert server.stats.connections_refused == 1
        for _, each in waiting:
            each.close()
        await until(lambda: server.listener.connections == 0)
        assert await server.who(caller(authority, authority.client("alice"))) == "alice"


async def test_corrupt_records_close_only_their_connection(authority: Authority, server_pair: Pair) -> None:
    async with serving(settings(authority, server_pair, wants_client_cert=False)) as server:
        async with server.channel(caller(authority)) as channel:
            await channel.unary_future(WHO, b"", PATIENCE_S)
            reader, writer = await asyncio.open_connection("127.0.0.1", server.port)
            await _raw_handshake(reader, writer, context_of(authority))
            writer.write(b"\x17\x03\x03\x00\x20" + bytes(32))
            await reader.read()
            writer.close()
            assert await channel.unary_future(WHO, b"", PATIENCE_S) == b"nobody"
        await until(lambda: server.listener.connections == 0)


async def _raw_handshake(
    reader: asyncio.StreamReader, writer: asyncio.StreamWriter, context: ssl.SSLContext
) -> tuple[ssl.SSLObject, ssl.MemoryBIO, ssl.MemoryBIO]:
    incoming, outgoing = ssl.MemoryBIO(), ssl.MemoryBIO()
    session = context.wrap_bio(incoming, outgoing, server_hostname="localhost")
    while True:
        try:
            session.do_handshake()
        except ssl.SSLWantReadError:
            writer.write(outgoing.read())
            incoming.write(await reader.read(65536))
        else:
            writer.write(outgoing.read())
            return session, incoming, outgoing


# --- after the handshake ----------------------------------------------------------------------------------------------


async def test_large_messages_and_a_slow_reader(authority: Authority, server_pair: Pair) -> None:
    tls = settings(authority, server_pair, wants_client_cert=False)
    async with serving(tls) as server, server.channel(caller(authority)) as channel:
        size = 20_000_000
        responses = [channel.unary_future(b"/test.Echo/Size", b"%d" % size, PATIENCE_S) for _ in range(2)]
        body = bytes(range(256)) * 6000
        assert await channel.unary_future(UNARY, body, PATIENCE_S) == body
        assert [len(each) for each in await asyncio.gather(*responses)] == [size, size]


async def test_draining_sends_goaway_finishes_calls_and_closes_the_session(
    authority: Authority, server_pair: Pair
) -> None:
    async with serving(settings(authority, server_pair, wants_client_cert=False)) as server:
        idle = await asyncio.open_connection("127.0.0.1", server.port)
        async with server.channel(caller(authority)) as channel:
            held = channel.unary_future(b"/test.Echo/Hold", b"x", PATIENCE_S)
            await until(lambda: bool(server.service.held))
            drained = server.listener.drain()
            await until(lambda: channel.state is ChannelState.IDLE)
            assert not held.done()
            call, message = server.service.held.pop()
            call.reply(message)
            assert await held == b"x"
            await drained
        assert await idle[0].read() == b""
        idle[1].close()


async def test_the_server_sends_close_notify(authority: Authority, server_pair: Pair) -> None:
    """So that a client can distinguish the end of a response from a truncation attack."""
    async with serving(settings(authority, server_pair, wants_client_cert=False)) as server:
        reader, writer = await asyncio.open_connection("127.0.0.1", server.port)
        session, incoming, outgoing = await _raw_handshake(reader, writer, context_of(authority))
        session.write(b"GET / HTTP/1.1\r\nHost: x\r\nConnection: close\r\n\r\n")
        writer.write(outgoing.read())
        incoming.write(await reader.read())
        response = b""
        while chunk := session.read():  # empty at close_notify; without it this raises
            response += chunk
        assert response.endswith(b"page for None")
        writer.close()


async def test_a_closed_session_is_freed_at_once(authority: Authority, server_pair: Pair) -> None:
    async with serving(settings(authority, server_pair)) as server:
        context = context_of(authority, authority.client("alice"))
        with cyclic_garbage() as found:
            reader, writer = await asyncio.open_connection("127.0.0.1", server.port, ssl=context)
            writer.write(b"GET / HTTP/1.1\r\nHost: localhost\r\nConnection: close\r\n\r\n")
            assert b"page for alice" in await reader.read()
            writer.close()
            await writer.wait_closed()
            await until(lambda: server.stats.connections_closed)
        assert not found[TlsLayer]
