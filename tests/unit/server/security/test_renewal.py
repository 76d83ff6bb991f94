"""A member takes new TLS files only as a set that works, in whatever order they arrive."""

from __future__ import annotations

import logging
import ssl
from collections.abc import Sequence
from datetime import datetime, timedelta
from itertools import count, permutations
from pathlib import Path
from types import SimpleNamespace

import pytest
from cryptography import x509

from raftkv.config.loader import load
from raftkv.rpc.tls.files import SETTLE_S
from raftkv.rpc.tls.loading import Loaded
from raftkv.rpc.tls.renewal import _shake_hands
from raftkv.rpc.tls.settings import TlsFilesError
from raftkv.server.security.tls import load_tls
from raftkv.system.certificates import CLIENT_AUTH, SERVER_AUTH, KeyPair, create_ca, issue, key_pem
from tests.support import certificate_matrix
from tests.support.certificates import Authority
from tests.support.waiting import wait_until

DAY = timedelta(days=1)
OLD, NEW, OTHER = create_ca("ca", DAY, path_length=None), create_ca("ca", DAY, path_length=None), create_ca("x", DAY)
Files = dict[str, bytes]


def pair(ca: KeyPair, prefix: str = "", lifetime: timedelta = DAY, **options) -> Files:
    issued = issue(ca, "member", ["127.0.0.1"], lifetime, **options)
    return {f"{prefix}cert": issued.cert_pem, f"{prefix}key": key_pem(issued.key)}


def trusting(*cas: KeyPair, file: str = "trusted-ca") -> Files:
    return {file: b"".join(each.cert_pem for each in cas)}


def ders(*cas: KeyPair) -> set[bytes]:
    return {ssl.PEM_cert_to_DER_cert(each.cert_pem.decode()) for each in cas}


class Member:
    """The TLS sides of a member. Each file NAME is its --peer-NAME-file, laid out as in a Kubernetes Secret."""

    def __init__(self, directory: Path, files: Files, flags: Sequence[str] = ()) -> None:
        self._directory, self._versions, self.files = directory, count(), {}
        self._swap(files)
        for name in files:
            (directory / name).symlink_to(f"..data/{name}")
        url = "https://127.0.0.1:2380"
        urls = f"--listen-peer-urls={url}", f"--initial-advertise-peer-urls={url}", f"--initial-cluster=default={url}"
        own = [f"--peer-{name}-file={directory / name}" for name in files]
        self.tls = load_tls(load([f"--data-dir={directory / 'data'}", *urls, *own, *flags], {}))

    def receive(self, files: Files, how: str = "swap") -> None:
        if how == "swap":
            self._swap(files)
        else:
            self.files |= files
            for name, content in files.items():
                for size in (0, len(content) // 2, len(content)):
                    (self._directory / name).write_bytes(content[:size])
                    self.look()
        self.look()

    def look(self) -> list[Loaded]:
        return [each.current() for each in self.tls if each is not None]

    @property
    def problems(self) -> set[str]:
        return {each.problem for each in self.tls if each is not None} - {""}

    @property
    def certs(self) -> set[bytes]:
        return {each.pair.cert for each in self.look()}

    @property
    def cas(self) -> set[bytes]:
        [cas] = {each.cas for each in self.look()}
        return set(cas)

    def _swap(self, files: Files) -> None:
        self.files |= files
        version = self._directory / f"..{next(self._versions)}"
        version.mkdir(parents=True)
        for name, content in self.files.items():
            (version / name).write_bytes(content)
        (self._directory / "..new").symlink_to(version.name)
        (self._directory / "..new").replace(self._directory / "..data")


@pytest.fixture(autouse=True)
def clock(monkeypatch: pytest.MonkeyPatch) -> SimpleNamespace:
    clock = SimpleNamespace(now=0.0)
    monkeypatch.setattr("raftkv.rpc.tls.contexts.monotonic", lambda: clock.now)
    return clock


@pytest.mark.parametrize("how", [pytest.param("cp", marks=pytest.mark.slow), "swap"])
@pytest.mark.parametrize("cas", [(NEW,), (OLD, NEW)], ids=["replaced", "bundle"])
@pytest.mark.parametrize("order", list(permutations(["trusted-ca", "cert", "key"])), ids=",".join)
def test_the_old_set_stays_until_the_new_one_is_whole(tmp_path, clock, order, cas, how) -> None:
    old, new = pair(OLD) | trusting(OLD), pair(NEW) | trusting(*cas)
    member = Member(tmp_path, old)
    for name in order[:-1]:
        member.receive({name: new[name]}, how)
        clock.now += 2 * SETTLE_S
        assert (member.certs, ders(OLD) <= member.cas) == ({old["cert"]}, True)
        assert bool(member.problems) is not (OLD in cas and name == order[0] == "trusted-ca")
    member.receive({order[-1]: new[order[-1]]}, how)
    assert (member.certs, member.cas, member.problems) == ({new["cert"]}, ders(*cas), set())
    clock.now += SETTLE_S
    assert {each.kept_cas for each in member.look()} == {frozenset(ders(*cas))}, "open connections end too"


def test_waiting_is_logged_once_and_ends_when_the_old_file_is_back(tmp_path, clock, caplog) -> None:
    member = Member(tmp_path, pair(OLD) | trusting(OLD))
    member.receive(trusting(NEW))
    for _ in range(3):
        clock.now += SETTLE_S
        assert member.cas == ders(OLD, NEW), "peers may have their new certificates already"
    [problem] = member.problems
    assert problem.startswith(f"--peer-trusted-ca-file {tmp_path}/trusted-ca does not accept the member's own cert")
    assert [each.kv["problem"] for each in caplog.records if each.levelno >= logging.WARNING] == [problem]
    member.receive(trusting(OTHER))
    assert member.cas == ders(OLD, OTHER)
    member.receive(trusting(OLD))
    assert (member.cas, member.problems) == (ders(OLD), set())


@pytest.mark.parametrize("first", ["", "client-"])
def test_a_separate_client_certificate_belongs_to_the_set(tmp_path, first) -> None:
    usages = {"": [SERVER_AUTH], "client-": [CLIENT_AUTH]}
    old, new = ({prefix: pair(ca, prefix, usages=usages[prefix]) for prefix in usages} for ca in (OLD, NEW))
    member = Member(tmp_path, old[""] | old["client-"] | trusting(OLD))
    before = member.certs
    member.receive(new[first] | trusting(NEW))
    assert (member.certs, member.cas, len(member.problems)) == (before, ders(OLD, NEW), 1)
    member.receive(new[""] | new["client-"])
    assert (member.certs & before, member.cas, member.problems) == (set(), ders(NEW), set())


@pytest.mark.parametrize(
    "options",
    [{"usages": [SERVER_AUTH]}, {"usages": [CLIENT_AUTH]}, {"lifetime": -DAY}, {"backdate": -DAY / 2}],
    ids=["no clientAuth", "no serverAuth", "expired", "not valid yet"],
)
def test_a_certificate_that_peers_would_reject_waits(tmp_path, options) -> None:
    old = pair(OLD)
    member = Member(tmp_path, old | trusting(OLD))
    member.receive(pair(OLD, **options))
    assert (member.certs, len(member.problems)) == ({old["cert"]}, 1)


@pytest.mark.slow
def test_a_certificate_is_taken_once_it_is_valid(tmp_path, clock, monkeypatch) -> None:
    """The CA's clock may be ahead of the member's. Python's is ahead of OpenSSL's, here by more than usual."""
    ahead = SimpleNamespace(now=lambda zone: datetime.now(zone) + timedelta(seconds=1))
    monkeypatch.setattr("raftkv.rpc.tls.chains.datetime", ahead)
    member = Member(tmp_path, pair(OLD) | trusting(OLD))
    member.receive(pair(OLD, backdate=timedelta(seconds=-2)))

    def is_taken() -> bool:
        clock.now += SETTLE_S
        return member.certs == {member.files["cert"]}

    wait_until("the certificate is in use", is_taken)
    assert not member.problems


@pytest.mark.slow
def test_a_renewal_completes_once_its_ca_is_valid(tmp_path, clock) -> None:
    member, early = Member(tmp_path, pair(OLD) | trusting(OLD)), create_ca("early", DAY, backdate=timedelta(seconds=-2))
    member.receive(pair(early) | trusting(early))

    def is_complete() -> bool:
        clock.now += SETTLE_S
        return member.certs == {member.files["cert"]} and member.cas == ders(early)

    wait_until("the new files are in use", is_complete)
    assert not member.problems


def test_peers_with_old_certificates_are_accepted_beside_a_new_ca_of_the_same_name(tmp_path) -> None:
    """Without key ids OpenSSL tries only the first CA with the name of a certificate's issuer."""
    old, new = (certificate_matrix.ca("ca", own_id=None, ca_id=None) for _ in range(2))
    own = certificate_matrix.leaf("member", old, own_id=None, ca_id=None)
    cert, old_ca, new_ca = (ssl.DER_cert_to_PEM_cert(each.der).encode() for each in (own, old, new))
    member = Member(tmp_path, {"cert": cert, "key": key_pem(own.key), "trusted-ca": old_ca})
    member.receive({"trusted-ca": new_ca})
    assert member.cas == {old.der, new.der}
    server, client = member.tls.peers.current().context, member.tls.to_peers.current().context
    client.check_hostname = False
    _shake_hands(server, client)


def test_an_error_during_the_check_only_delays_a_renewal(tmp_path, clock, monkeypatch) -> None:
    def fail(*_: object) -> None:
        raise TlsFilesError("too many open files", "")

    old = pair(OLD)
    member = Member(tmp_path, old | trusting(OLD))
    with monkeypatch.context() as patch:
        patch.setattr("raftkv.rpc.tls.renewal.present", fail)
        member.receive(pair(NEW) | trusting(NEW))
    assert (member.certs, member.cas, member.problems) == ({old["cert"]}, ders(OLD, NEW), {"too many open files"})
    clock.now += SETTLE_S
    assert (member.certs, member.cas, member.problems) == ({member.files["cert"]}, ders(NEW), set())


def test_a_certificate_waits_for_its_intermediate_ca(tmp_path) -> None:
    intermediate = create_ca("intermediate", DAY, issuer=OLD)
    member, new = Member(tmp_path, pair(OLD) | trusting(OLD)), pair(intermediate)
    member.receive(new)
    assert member.problems
    for whole in ({"cert": new["cert"] + intermediate.cert_pem}, new | trusting(intermediate)):
        member.receive(whole)
        assert (member.certs, member.problems) == ({whole["cert"]}, set())


def test_the_old_ca_may_renew_a_certificate_while_the_new_ca_waits(tmp_path) -> None:
    member, renewed = Member(tmp_path, pair(OLD) | trusting(OLD)), pair(OLD)
    member.receive(trusting(NEW) | renewed)
    assert (member.certs, member.cas) == ({renewed["cert"]}, ders(OLD, NEW))


def test_an_expired_certificate_keeps_its_ca_but_holds_up_no_new_certificate(tmp_path) -> None:
    """Open connections may be all that keeps the cluster running."""
    member = Member(tmp_path / "ca first", pair(OLD, lifetime=-DAY) | trusting(OLD))
    member.receive(trusting(NEW))
    assert member.cas == ders(OLD, NEW)
    member.receive(pair(NEW))
    assert (member.certs, member.cas, member.problems) == ({member.files["cert"]}, ders(NEW), set())

    member = Member(tmp_path / "pair first", pair(OLD, lifetime=-DAY) | trusting(OLD))
    member.receive(pair(NEW))
    assert member.certs == {member.files["cert"]}


def test_nothing_waits_on_a_member_that_does_not_trust_its_own_ca(tmp_path) -> None:
    member = Member(tmp_path, pair(OTHER) | trusting(OLD))
    member.receive(pair(OTHER) | trusting(NEW))
    assert (member.certs, member.cas, member.problems) == ({member.files["cert"]}, ders(NEW), set())


def test_a_set_that_is_not_whole_holds_up_no_revocation_and_no_other_ca(tmp_path) -> None:
    revoker = Authority(tmp_path / "revoker")
    lost = revoker.client("lost")
    member = Member(tmp_path, pair(OLD) | trusting(OLD, OTHER) | {"crl": revoker.revoke().read_bytes()})
    member.receive({"key": b""} | trusting(OLD))
    assert member.cas == ders(OLD)
    member.receive(trusting(NEW) | {"crl": revoker.revoke(lost.serial).read_bytes()})
    assert all(x509.load_pem_x509_certificate(lost.cert.read_bytes()) in each.revoked for each in member.look())


def with_unknown_curve(files: Files) -> Files:
    """prime239v1 has the number before that of P-256."""
    der = ssl.PEM_cert_to_DER_cert(files["cert"].decode())
    der = der.replace(bytes.fromhex("2a8648ce3d030107"), bytes.fromhex("2a8648ce3d030104"))
    return files | {"cert": ssl.DER_cert_to_PEM_cert(der).encode()}


def with_truncated_chain(files: Files) -> Files:
    return files | {"cert": files["cert"] + OLD.cert_pem[:-200]}


@pytest.mark.parametrize("damage", [with_unknown_curve, with_truncated_chain])
def test_a_certificate_that_cannot_be_loaded_holds_up_no_removal_of_a_ca(tmp_path, damage) -> None:
    old = pair(OLD)
    member = Member(tmp_path, old | trusting(OLD, OTHER))
    member.receive(damage(pair(OLD)))
    member.receive(trusting(OLD))
    assert (member.certs, member.cas) == ({old["cert"]}, ders(OLD))
    assert member.problems


def serving_clients(directory: Path, files: Files) -> Member:
    """Clients have the same files as peers."""
    flags = [f"--{name}-client-urls=https://127.0.0.1:2379" for name in ("listen", "advertise")]
    return Member(directory, files, [*flags, *(f"--{name}-file={directory / name}" for name in files)])


def test_only_peers_keep_a_removed_ca_and_only_that_of_the_own_certificate(tmp_path, clock) -> None:
    member = serving_clients(tmp_path, pair(OLD) | trusting(OTHER, OLD))
    member.receive(trusting(NEW))
    expected = [ders(NEW), ders(OLD, NEW), ders(OLD, NEW)]
    assert [set(each.cas) for each in member.look()] == expected
    clock.now += SETTLE_S
    assert [each.kept_cas for each in member.look()] == expected, "open connections end too"
    assert [bool(each.problem) for each in member.tls] == [False, True, True]
    member.receive(pair(NEW))
    assert (member.certs, member.cas, member.problems) == ({member.files["cert"]}, ders(NEW), set())


def test_clients_are_not_shown_a_certificate_that_waits(tmp_path) -> None:
    old = pair(OLD)
    member = serving_clients(tmp_path, old | trusting(OLD))
    member.receive(pair(NEW))
    assert member.certs == {old["cert"]}
    assert member.tls.clients.problem


def test_a_certificate_from_a_removed_ca_does_not_bring_it_back(tmp_path) -> None:
    old = pair(OLD)
    member = Member(tmp_path, old | trusting(OLD, OTHER))
    member.receive(trusting(NEW))
    member.receive(pair(OTHER))
    assert (member.certs, member.cas) == ({old["cert"]}, ders(OLD, NEW))


@pytest.mark.parametrize("is_trusted", [True, False])
def test_a_root_is_kept_only_if_the_intermediate_ca_was_not_in_the_file(tmp_path, is_trusted) -> None:
    intermediate = create_ca("intermediate", DAY, issuer=OLD)
    own = pair(intermediate)
    own["cert"] += intermediate.cert_pem
    member = Member(tmp_path, own | trusting(OTHER, OLD, *[intermediate] * is_trusted))
    member.receive(trusting(NEW))
    assert member.cas == ders(intermediate if is_trusted else OLD, NEW)


def test_each_of_two_own_certificates_keeps_its_ca(tmp_path) -> None:
    member = Member(tmp_path, pair(OLD) | pair(OTHER, "client-") | trusting(OLD, create_ca("y", DAY), OTHER))
    member.receive(trusting(NEW))
    assert member.cas == ders(OLD, OTHER, NEW)


def test_a_certificate_that_was_trusted_by_itself_is_kept(tmp_path) -> None:
    own = pair(OLD)
    member = Member(tmp_path, own | {"trusted-ca": OTHER.cert_pem + own["cert"]})
    member.receive(trusting(NEW))
    assert member.cas == {ssl.PEM_cert_to_DER_cert(own["cert"].decode()), *ders(NEW)}
