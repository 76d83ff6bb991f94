"""Which certificate chains are accepted, and how the others are explained. tests/differential asks etcd the same."""

import ssl
import time
from contextlib import suppress

import cryptography
import pytest
from cryptography import x509

from raftkv.rpc.tls import contexts
from raftkv.rpc.tls.checks import chain_rejection
from raftkv.rpc.tls.contexts import client_tls, server_tls
from raftkv.rpc.tls.settings import TlsFilesError, TlsSettings, reason_of
from raftkv.rpc.tls.trust import _certificates_in
from tests.support.certificate_matrix import CLIENT, SERVER, Case, ca, cases, leaf
from tests.support.certificates import Authority


def presenting(files, role):
    """The other end, which sends exactly these files and checks nothing."""
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER if role == SERVER else ssl.PROTOCOL_TLS_CLIENT)
    context.check_hostname = False
    context.verify_mode = ssl.CERT_NONE
    context.set_ciphers("DEFAULT:@SECLEVEL=0")
    context.load_cert_chain(files.cert, files.key)
    return context


def verifying(ca_file, role, directory, **more):
    if role == SERVER:
        return client_tls(TlsSettings(ca_file=ca_file, **more))
    own = Case([leaf("own", ca("own CA"))], []).write(directory / "own")
    return server_tls(TlsSettings(own.cert, own.key, ca_file, wants_client_cert=True, **more))


def connect(tls, files, role, host="127.0.0.1"):
    """Both sessions after the handshake, the verifying one first."""
    there, back = ssl.MemoryBIO(), ssl.MemoryBIO()
    ours = tls.current().context.wrap_bio(back, there, role == CLIENT, host if role == SERVER else None)
    theirs = presenting(files, role).wrap_bio(there, back, role == SERVER)
    pending = [ours, theirs]
    for _ in range(4):
        for each in list(pending):
            with suppress(ssl.SSLWantReadError):
                each.do_handshake()
                pending.remove(each)
    assert not pending
    return ours, theirs


def rejection(*args):
    try:
        connect(*args)
    except ssl.SSLCertVerificationError as failure:
        return reason_of(failure)
    return None


@pytest.mark.slow
@pytest.mark.parametrize("name", cases())
def test_a_handshake_accepts_the_chain_or_explains_why_not(name, tmp_path):
    case = cases()[name]
    files = case.write(tmp_path)
    for role in case.roles:
        for version in ("TLS1.2", "TLS1.3"):
            why = rejection(verifying(files.ca, role, tmp_path, max_version=version), files, role)
            assert (why is None) == (case.raftkv is True), (role, version, why)
            if isinstance(case.raftkv, str):
                assert case.raftkv in why, (role, version)


@pytest.mark.parametrize("name", [name for name, case in cases().items() if case.etcd and case.is_known_at_start])
def test_loading_warns_only_about_chains_that_will_be_rejected(name, tmp_path, caplog):
    case = cases()[name]
    settings = TlsSettings(*case.write(tmp_path), wants_client_cert=True, usages=case.roles)
    if name == "RSA 1024":
        with pytest.raises(TlsFilesError, match=r"1024 bits. Replace it"):
            server_tls(settings)
        return
    server_tls(settings)
    problems = [record.kv["problem"] for record in caplog.records if "OpenSSL" in record.getMessage()]
    assert len(problems) == (0 if case.raftkv is True else len(case.roles))
    assert all(case.raftkv in each for each in problems)


@pytest.mark.parametrize("name", [name for name, case in cases().items() if case.raftkv is True])
def test_an_open_connection_ends_only_with_its_own_ca(name, tmp_path):
    case = cases()[name]
    is_readable = name != "explicit default value"  # otherwise it connects again
    if name == "asterisk in a PrintableString":
        is_readable = int(cryptography.__version__.partition(".")[0]) < 45
    for trusted, is_kept in (case.trusted, is_readable), ([ca("root")], False):
        loaded = client_tls(TlsSettings(ca_file=case._replace(trusted=trusted).write(tmp_path).ca)).loaded
        assert (chain_rejection(loaded, [each.der for each in case.chain], [ca("removed").der]) is None) is is_kept


@pytest.mark.slow
@pytest.mark.parametrize("role", [SERVER, CLIENT])
def test_pinned_certificates_change_no_other_verdict(role, tmp_path):
    root = ca("root")
    alike = [leaf("root", root, ca_id=None) for _ in range(4)]
    bundle = [ca("z"), root, ca("a")]
    tls = verifying(Case(alike, bundle).write(tmp_path).ca, role, tmp_path)
    for each in (*alike, leaf("member", root), leaf("member", root, ca_id=None), *alike):
        assert rejection(tls, Case([each], bundle).write(tmp_path / "peer"), role) is None
    assert len(tls.loaded.trust.pinned) == len(alike)
    for chain in ([leaf("admin", alike[0])], [leaf("admin", alike[0]), alike[0]], [leaf("root", alike[0], ca_id=None)]):
        assert rejection(tls, Case(chain, bundle).write(tmp_path / "peer"), role)


def test_a_pinned_certificate_expires_with_its_ca(tmp_path, monkeypatch):
    root = ca("root", days=1)
    files = Case([leaf("root", root, ca_id=None, days=9)], [root]).write(tmp_path)
    tls = verifying(files.ca, CLIENT, tmp_path)
    assert rejection(tls, files, CLIENT) is None
    monkeypatch.setattr(time, "time", lambda: root.parsed.not_valid_after_utc.timestamp() + 1)
    assert rejection(tls, files, CLIENT) == "certificate has expired"


def test_a_revoked_or_removed_ca_vouches_for_nothing(tmp_path, tls_clock):
    case = cases()["CA's subject"]
    files, authority = case.write(tmp_path), Authority(tmp_path / "list")
    tls = verifying(files.ca, CLIENT, tmp_path, crl_file=str(authority.revoke()))
    assert rejection(tls, files, CLIENT) is None
    authority.revoke(case.trusted[0].parsed.serial_number)
    assert rejection(tls, files, CLIENT)
    authority.revoke()
    assert rejection(tls, files, CLIENT) is None
    case._replace(trusted=[ca("root"), ca("other")]).write(tmp_path)
    tls.current()
    tls_clock.now += contexts.SETTLE_S  # it was written in place
    assert rejection(tls, files, CLIENT)


def test_the_number_of_pinned_certificates_is_bounded(tmp_path, monkeypatch):
    monkeypatch.setattr(contexts, "MAX_PINNED", 3)
    root = ca("root")
    tls = verifying(Case([root], [root]).write(tmp_path).ca, CLIENT, tmp_path)
    for _ in range(8):
        assert rejection(tls, Case([leaf("root", root, ca_id=None)], []).write(tmp_path / "peer"), CLIENT) is None
        assert len(tls.loaded.trust.pinned) <= 3


@pytest.mark.parametrize("role", [SERVER, CLIENT])
def test_records_do_not_pass_through_the_callback(role, tmp_path):
    files = cases()["CA's subject"].write(tmp_path)
    tls = verifying(files.ca, role, tmp_path)
    ours, theirs = connect(tls, files, role)
    seen = []
    tls.loaded.context._msg_callback = lambda *args: seen.append(args)
    theirs.write(b"request")
    assert (ours.read(), seen) == (b"request", [])
    assert ours.getpeercert()["subject"] == ((("commonName", "root"),),)


@pytest.mark.parametrize(("pattern", "host"), [("*.etcd", "a.etcd"), ("*.etcd.svc", "a_b.etcd.svc")])
def test_a_wildcard_that_only_go_matches_is_explained(pattern, host, tmp_path):
    root = ca("root")
    names = x509.SubjectAlternativeName([x509.DNSName(pattern)])
    files = Case([leaf("member", root, names=names)], [root]).write(tmp_path)
    tls = verifying(files.ca, SERVER, tmp_path)
    assert "wildcard" in rejection(tls, files, SERVER, host)
    assert "wildcard" not in rejection(tls, files, SERVER, "a.other")


@pytest.mark.parametrize("version", [ssl.TLSVersion.TLSv1_2, ssl.TLSVersion.TLSv1_3])
@pytest.mark.parametrize("message", [b"", b"\x0b\0\0", b"\xff" * 99, b"\0" * 99_999], ids=len)
def test_a_malformed_certificate_message_is_split_into_few_parts(message, version):
    assert len(_certificates_in(message, version)) <= 10
