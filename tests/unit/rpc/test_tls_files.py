"""What a CA file or a revocation file says, in the forms in which people save it, and while it is being written."""

from __future__ import annotations

import ssl
from collections.abc import Callable
from pathlib import Path
from types import SimpleNamespace

import pytest
from cryptography import x509
from cryptography.hazmat.primitives.serialization import Encoding

from raftkv.rpc.tls import files
from raftkv.rpc.tls.bundles import certificates_in
from raftkv.rpc.tls.contexts import server_tls
from raftkv.rpc.tls.files import SETTLE_S
from raftkv.rpc.tls.revocation import Revoked, parse_lists
from raftkv.rpc.tls.settings import TlsFilesError
from tests.support.certificates import Authority, Pair, write
from tests.unit.rpc.tls_kit import settings

FORMS: dict[str, Callable[[str], bytes]] = {
    "plain": str.encode,
    "crlf": lambda text: text.replace("\n", "\r\n").encode(),
    "cr": lambda text: text.replace("\n", "\r").encode(),
    "bom": lambda text: text.encode("utf-8-sig"),
    "utf-16": lambda text: text.encode("utf-16"),
    "no final newline": lambda text: text.strip().encode(),
    "indented": lambda text: text.replace("\n", " \n\t").encode(),
    "described": lambda text: f"Issuer: CN=Zoë 0\n{text}\n\n".encode(),
}


def parsed(path: Path) -> x509.Certificate:
    return x509.load_pem_x509_certificate(path.read_bytes())


@pytest.fixture
def other(tmp_path: Path) -> Authority:
    return Authority(tmp_path / "other", "other")


@pytest.mark.parametrize("form", FORMS)
def test_concatenated_files_are_read_whole(authority: Authority, other: Authority, form: str) -> None:
    both = (authority, other)
    lists = b"".join(FORMS[form](each.revoke(each.serial).read_text()) for each in both)
    assert [each.serials for each in parse_lists(lists)] == [{authority.serial}, {other.serial}]
    cas = b"".join(FORMS[form](each.ca.read_text()) for each in both)
    assert certificates_in(cas) == [ssl.PEM_cert_to_DER_cert(each.ca.read_text()) for each in both]


def test_der_lists_may_be_concatenated_and_mixed_with_pem(authority: Authority) -> None:
    forms = (Encoding.DER, Encoding.DER, Encoding.PEM, Encoding.DER)
    raw = b"".join(authority.revoke(number, form=form).read_bytes() for number, form in enumerate(forms, 1))
    assert sorted(min(each.serials) for each in parse_lists(raw + b"\r\n")) == [1, 2, 3, 4]


def test_a_ca_that_is_commented_out_is_not_trusted(authority: Authority) -> None:
    pem = authority.ca.read_bytes()
    for disabled in (b"#" + pem, b"# " + pem.replace(b"\n", b"\n# "), b"// " + pem):
        assert not certificates_in(disabled)


def test_no_list_is_skipped_in_silence(authority: Authority, server_pair: Pair) -> None:
    pem, der = (authority.revoke(1, form=form).read_bytes() for form in (Encoding.PEM, Encoding.DER))
    for raw in (pem + pem[:-40], pem + pem[3:], pem + pem.replace(b"\nMI", b"\n?I"), der + der[:-1], der + der[:2]):
        write(authority.crl, raw)
        with pytest.raises(TlsFilesError, match=r"--client-crl-file .* cannot be used"):
            server_tls(settings(authority, server_pair, crl_file=str(authority.crl)))


@pytest.mark.parametrize("name", ["other", "below"])
def test_a_small_serial_number_counts_only_for_its_ca(authority: Authority, monkeypatch, name: str) -> None:
    monkeypatch.setattr(x509, "random_serial_number", lambda: 0x1000)
    below, other = authority.subordinate("below"), authority.subordinate("other")
    revoker, bystander = (below, other) if name == "below" else (other, below)
    lost, kept = parsed(revoker.client("lost").cert), parsed(bystander.client("kept").cert)
    single = revoker.revoke(0x1000).read_bytes()
    revoked = Revoked(parse_lists(bystander.revoke().read_bytes() + single))
    assert (lost in revoked, kept in revoked, parsed(revoker.ca) in revoked) == (True, False, False)
    revoked = Revoked(parse_lists(single))
    assert (lost in revoked, kept in revoked, parsed(revoker.ca) in revoked) == (True, True, False), "as in etcd"
    assert parsed(revoker.ca) in Revoked(parse_lists(authority.revoke(0x1000).read_bytes()))


def test_a_list_counts_for_every_key_of_its_ca(authority: Authority, other: Authority, tmp_path, monkeypatch) -> None:
    """After a CA has changed its key, the new key signs the list for the old one's certificates too (RFC 5280, 5)."""
    rolled = Authority(tmp_path / "rolled")  # with the same subject
    monkeypatch.setattr(x509, "random_serial_number", lambda: 0x1000)
    lost, kept = parsed(authority.client("lost").cert), parsed(other.client("kept").cert)
    lists = (authority.revoke(), rolled.revoke(0x1000), other.revoke())
    revoked = Revoked(parse_lists(b"".join(each.read_bytes() for each in lists)))
    assert (lost in revoked, kept in revoked) == (True, False)


def test_a_file_that_is_being_written_ends_no_connection_and_no_revocation(
    authority: Authority, other: Authority, server_pair: Pair, tls_clock: SimpleNamespace
) -> None:
    lost = other.client("lost")
    cas, lists = authority.directory / "cas", authority.directory / "lists"
    first = {cas: authority.ca.read_bytes(), lists: authority.revoke().read_bytes()}
    whole = {cas: first[cas] + other.ca.read_bytes(), lists: first[lists] + other.revoke(lost.serial).read_bytes()}
    for path, content in whole.items():
        write(path, content)
    tls = server_tls(settings(authority, server_pair, ca_file=str(cas), crl_file=str(lists)))

    def in_force() -> tuple[int, bool]:
        return len(tls.current().kept_cas), parsed(lost.cert) in tls.current().revoked

    for path, content in whole.items():
        for size in (0, 50, len(first[path]), len(first[path]) + 3, len(first[path]) + 50, len(content)):
            path.write_bytes(content[:size])
            assert in_force() == (2, True), (path, size)
        assert len(tls.current().context.get_ca_certs()) == 2
        path.unlink()
        tls_clock.now += 2 * SETTLE_S
        assert in_force() == (2, True)
        path.write_bytes(first[path])
        assert in_force() == (2, True)
        path.write_bytes(content)
    for path, content in first.items():
        path.write_bytes(content)
    assert in_force() == (2, True)
    tls_clock.now += SETTLE_S
    assert in_force() == (1, False)


def test_a_broken_key_holds_up_no_other_change(authority: Authority, other: Authority, server_pair: Pair) -> None:
    lost = authority.client("lost")
    tls = server_tls(settings(authority, server_pair, crl_file=str(authority.revoke())))
    write(server_pair.key, b"")
    authority.revoke(lost.serial)
    write(authority.ca, other.ca.read_bytes())
    loaded = tls.current()
    assert parsed(lost.cert) in loaded.revoked
    assert loaded.context.get_ca_certs(True) == certificates_in(other.ca.read_bytes())
    assert (loaded.serial, tls.reload_failures) == (server_pair.serial, 1)


def test_a_failed_read_is_repeated(authority: Authority, server_pair: Pair, tls_clock, monkeypatch) -> None:
    def fail(*_: object) -> bytes:
        raise TlsFilesError("too many open files", "")

    tls = server_tls(settings(authority, server_pair, crl_file=str(authority.revoke())))
    authority.revoke(1)
    with monkeypatch.context() as patch:
        patch.setattr(files, "_read", fail)
        assert not tls.current().revoked
    tls_clock.now += SETTLE_S
    assert tls.current().revoked
