"""All names of an address and all addresses of a name, from the hosts file, the system's resolver and DNS."""

from __future__ import annotations

import socket
import threading
from pathlib import Path
from types import SimpleNamespace
from typing import Any

import dns.resolver
import pytest

from raftkv.rpc.tls import checks as tls_checks
from raftkv.rpc.tls import host_names
from raftkv.rpc.tls.host_names import addresses_of, canonical_ip, names_of

HOSTS = """\
# 10.0.0.9 commented.test
10.0.0.7 node7   # the machine's own name comes first
10.0.0.7\ta.etcd.test B.etcd.test
::ffff:10.0.0.8 mapped.test
10.0.0.1 twice.test
10.0.0.2 twice.test

not-an-address x.test
"""


@pytest.fixture(autouse=True)
def _names(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    """The system's resolver knows one name for each address, DNS two."""
    file = tmp_path / "hosts"
    file.write_text(HOSTS)
    monkeypatch.setattr(host_names, "HOSTS_FILE", file)

    def by_address(address: str) -> tuple[str, list[str], list[str]]:
        if address == "10.0.0.250":
            raise socket.herror(1, "Unknown host")
        return "System.test.", ["alias.test"], [address]

    def by_name(name: str, *_: Any, **__: Any) -> list[Any]:
        if name != "forward.test":
            raise socket.gaierror(-2, "Name or service not known")
        return [(0, 0, 0, "", ("10.0.0.3", 0)), (0, 0, 0, "", ("::ffff:10.0.0.4", 0, 0, 0))]

    def pointers(address: str) -> list[Any]:
        if address == "10.0.0.250":
            raise dns.resolver.NXDOMAIN
        return [SimpleNamespace(target=SimpleNamespace(to_text=lambda name=each: name)) for each in ("p1.", "P2.test.")]

    monkeypatch.setattr(socket, "gethostbyaddr", by_address)
    monkeypatch.setattr(socket, "getaddrinfo", by_name)
    monkeypatch.setattr(dns.resolver, "resolve_address", pointers)
    monkeypatch.setattr(tls_checks, "dns_denies", lambda _host: False)


def test_an_address_has_the_names_from_all_sources() -> None:
    everywhere = ["system.test", "alias.test", "p1", "p2.test"]
    assert list(names_of("10.0.0.7")) == ["node7", "a.etcd.test", "b.etcd.test", *everywhere]
    assert list(names_of("10.0.0.8")) == ["mapped.test", *everywhere]
    assert list(names_of("10.0.0.250")) == []


def test_a_name_has_every_address() -> None:
    assert list(addresses_of("twice.test")) == ["10.0.0.1", "10.0.0.2"]
    assert list(addresses_of("forward.test")) == ["10.0.0.3", "10.0.0.4"]
    assert list(addresses_of("x.test")) == [""], "matches no address"
    assert list(addresses_of("nobody.test")) == []


def test_the_hosts_file_may_be_missing(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(host_names, "HOSTS_FILE", Path("/nonexistent"))
    assert "p2.test" in names_of("10.0.0.7")


@pytest.mark.parametrize(("text", "form"), [("10.0.0.7", "10.0.0.7"), ("fe80::1%eth0", "fe80::1"), ("a.test", None)])
def test_canonical_ip(text: str, form: str | None) -> None:
    assert canonical_ip(text) == form


@pytest.mark.parametrize(
    ("names", "address", "matches"),
    [
        (["*.etcd.test"], "10.0.0.7", True),
        (["b.etcd.test"], "10.0.0.7", True),
        (["twice.test"], "10.0.0.2", True),
        (["forward.test"], "10.0.0.4", True),
        (["p2.test"], "10.0.0.99", True),
        (["*.other.test", "other.test"], "10.0.0.7", False),
        (["*.etcd.test"], "10.0.0.250", False),
    ],
)
async def test_a_certificate_may_be_for_any_name_of_the_client(names: list[str], address: str, matches: bool) -> None:
    """TLS-06."""
    assert await tls_checks._is_one_of(names, address) is matches


async def test_a_match_outlasts_the_name_server_but_not_a_move(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("raftkv.rpc.resolver.FRESH_RESULT_S", 60.0)
    for addresses, matches in (["10.0.0.3"], True), ([], True), (["10.0.0.9"], False), ([], False):
        monkeypatch.setattr(tls_checks, "addresses_of", {"localhost": ["127.0.0.1"], "peer.test": addresses}.get)
        assert await tls_checks._is_one_of(["localhost", "peer.test"], "10.0.0.3") is matches


async def test_a_name_in_the_hosts_file_does_not_wait_for_the_name_server(monkeypatch: pytest.MonkeyPatch) -> None:
    is_back = threading.Event()
    monkeypatch.setattr(socket, "getaddrinfo", lambda *_, **__: is_back.wait() and [])
    assert await tls_checks._is_one_of(["forward.test", "twice.test"], "10.0.0.2")
    is_back.set()
