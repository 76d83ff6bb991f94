"""Which settings configure each side of a member's TLS, and its self-signed certificates."""

from __future__ import annotations

import datetime
import logging
from pathlib import Path

import pytest
from cryptography import x509

from raftkv.config.loader import load
from raftkv.config.model import Config
from raftkv.errors import StartError
from raftkv.server.security.self_signed import keep_self_signed
from raftkv.server.security.tls import load_tls
from raftkv.system.certificates import create_ca, self_signed
from tests.support.certificates import Authority, Pair

HTTPS_PEERS = (
    "--listen-peer-urls=https://127.0.0.1:2380",
    "--initial-advertise-peer-urls=https://127.0.0.1:2380",
    "--initial-cluster=default=https://127.0.0.1:2380",
)
HTTPS_CLIENTS = ("--listen-client-urls=https://127.0.0.1:2379", "--advertise-client-urls=https://127.0.0.1:2379")


def files(pair: Pair, side: str = "") -> tuple[str, str]:
    return f"--{side}cert-file={pair.cert}", f"--{side}key-file={pair.key}"


def settings(tmp_path: Path, *flags: str) -> Config:
    return load([f"--data-dir={tmp_path / 'data'}", *flags], {})


@pytest.mark.parametrize(
    "urls",
    [
        HTTPS_CLIENTS,
        ("--listen-metrics-urls=https://127.0.0.1:2381",),
        (
            "--listen-client-http-urls=https://127.0.0.1:2382",
            *(each.replace("https", "http") for each in HTTPS_CLIENTS),
        ),
        ("--listen-client-urls=unixs:///run/x,http://127.0.0.1:1", "--advertise-client-urls=http://127.0.0.1:1"),
    ],
)
def test_any_tls_client_url_uses_client_certificate(tmp_path: Path, urls: tuple[str, ...]) -> None:
    """H-08, H-06."""
    pair = Authority(tmp_path).server()
    tls = load_tls(settings(tmp_path, *urls, *files(pair)))
    assert tls.clients is not None
    assert (tls.clients.loaded.serial, tls.peers, tls.to_peers) == (pair.serial, None, None)
    assert tls.clients.settings.alpn == ("h2", "http/1.1")
    assert not tls.clients.settings.wants_client_cert


def test_tls_03_a_ca_file_requires_client_certificates(tmp_path: Path) -> None:
    authority = Authority(tmp_path)
    tls = load_tls(settings(tmp_path, *HTTPS_CLIENTS, *files(authority.server()), f"--trusted-ca-file={authority.ca}"))
    assert tls.clients is not None
    assert tls.clients.settings.wants_client_cert
    peers = f"--peer-trusted-ca-file={authority.ca}"
    tls = load_tls(settings(tmp_path, *HTTPS_PEERS, *files(authority.server(), "peer-"), peers))
    assert tls.peers is not None
    assert tls.peers.settings.wants_client_cert


def test_tls_06_addresses_are_checked_only_for_peers(tmp_path: Path) -> None:
    pair = Authority(tmp_path).server()
    both = (*HTTPS_CLIENTS, *files(pair), *HTTPS_PEERS, *files(pair, "peer-"))
    tls = load_tls(settings(tmp_path, *both))
    assert tls.clients is not None
    assert tls.peers is not None
    assert (tls.clients.settings.checks_address, tls.peers.settings.checks_address) == (False, True)
    for flag in ("--peer-skip-client-san-verification", "--experimental-peer-skip-client-san-verification"):
        tls = load_tls(settings(tmp_path, *both, flag))
        assert tls.peers is not None
        assert not tls.peers.settings.checks_address


def test_tls_09_separate_peer_client_certificate(tmp_path: Path) -> None:
    authority = Authority(tmp_path)
    shown, own = authority.server(), authority.client("m1")
    common = (*HTTPS_PEERS, *files(shown, "peer-"), f"--peer-trusted-ca-file={authority.ca}")
    tls = load_tls(settings(tmp_path, *common))
    assert tls.to_peers is not None
    assert tls.to_peers.loaded.serial == shown.serial
    tls = load_tls(settings(tmp_path, *common, *files(own, "peer-client-")))
    assert tls.to_peers is not None
    assert tls.peers is not None
    assert (tls.to_peers.loaded.serial, tls.peers.loaded.serial) == (own.serial, shown.serial)
    assert not tls.to_peers.settings.skips_verification
    own.key.write_bytes(shown.key.read_bytes())
    with pytest.raises(StartError, match=r"--peer-client-key-file .* does not match --peer-client-cert-file"):
        load_tls(settings(tmp_path, *common, *files(own, "peer-client-")))


def test_plaintext_member_can_call_peers_over_tls(tmp_path: Path) -> None:
    """Needed during a rolling migration to TLS."""
    authority = Authority(tmp_path)
    mixed = "--initial-cluster=default=http://localhost:2380,b=https://b:2380"
    tls = load_tls(settings(tmp_path, mixed, f"--peer-trusted-ca-file={authority.ca}"))
    assert tls.peers is None
    assert tls.to_peers is not None
    assert tls.to_peers.loaded.cas
    assert load_tls(settings(tmp_path, mixed)).to_peers is not None


@pytest.mark.parametrize(
    ("urls", "flags", "problem"),
    [
        (HTTPS_CLIENTS, ("--cert-file=/x", "--key-file=/y"), "--cert-file /x cannot be read: No such file or"),
        (HTTPS_PEERS, ("--peer-cert-file=/x", "--peer-key-file=/y"), "--peer-cert-file /x cannot be read: No such"),
    ],
)
def test_tls_01_unreadable_files_are_rejected(
    tmp_path: Path, urls: tuple[str, ...], flags: tuple[str, ...], problem: str
) -> None:
    with pytest.raises(StartError) as caught:
        load_tls(settings(tmp_path, *urls, *flags))
    assert caught.value.text.startswith(problem)
    assert (caught.value.hint, caught.value.exit_code) == ("Specify a file that this user can read", 1)


# --- self-signed certificates (TLS-08) --------------------------------------------------------------------------------


def test_tls_08_certificates_are_generated_once(tmp_path: Path) -> None:
    config = settings(tmp_path, *HTTPS_CLIENTS, "--auto-tls", *HTTPS_PEERS, "--peer-auto-tls")
    first, second = load_tls(config), load_tls(config)
    for side in ("client", "peer"):
        assert sorted(each.name for each in (config.data_dir / "fixtures" / side).iterdir()) == ["cert.pem", "key.pem"]
    assert first.clients is not None
    assert first.peers is not None
    assert first.to_peers is not None
    assert second.clients is not None
    assert second.clients.loaded.serial == first.clients.loaded.serial
    assert first.to_peers.loaded.serial == first.peers.loaded.serial != first.clients.loaded.serial
    # As in etcd: a self-signed certificate cannot be verified by the others.
    assert first.to_peers.settings.skips_verification


def test_tls_08_configured_files_take_precedence(tmp_path: Path) -> None:
    pair = Authority(tmp_path).server()
    config = settings(tmp_path, *HTTPS_PEERS, "--peer-auto-tls", *files(pair, "peer-"))
    tls = load_tls(config)
    assert tls.to_peers is not None
    assert (tls.to_peers.loaded.serial, tls.to_peers.settings.skips_verification) == (pair.serial, False)
    assert not config.data_dir.exists()


def test_tls_08_certificate_has_hosts_and_validity() -> None:
    pem = self_signed(["10.0.0.1", "::1", "localhost"], 2).cert_pem
    certificate = x509.load_pem_x509_certificate(pem)
    names = certificate.extensions.get_extension_for_class(x509.SubjectAlternativeName).value
    assert [str(each) for each in names.get_values_for_type(x509.IPAddress)] == ["10.0.0.1", "::1"]
    assert names.get_values_for_type(x509.DNSName) == ["localhost"]
    left = certificate.not_valid_after_utc - datetime.datetime.now(datetime.UTC)
    assert 729 <= left.days <= 730


def test_tls_08_validity_is_capped_at_year_9999() -> None:
    pem = self_signed(["localhost"], 9999).cert_pem
    assert x509.load_pem_x509_certificate(pem).not_valid_after_utc.year == 9999


def test_tls_08_expired_certificate_is_replaced(tmp_path: Path, caplog: pytest.LogCaptureFixture) -> None:
    cert, key = keep_self_signed(tmp_path / "fixtures", ["localhost"], 0)
    expired = Path(cert).read_bytes()
    with caplog.at_level(logging.WARNING):
        assert keep_self_signed(tmp_path / "fixtures", ["localhost"], 1) == (cert, key)
    assert Path(cert).read_bytes() != expired
    assert [record.getMessage() for record in caplog.records] == ["self-signed certificate expired, creating a new one"]


def _own_files(directory: Path, days_left: int) -> None:
    directory.mkdir(parents=True)
    self_signed(["localhost"], days_left / 365).save(directory / "cert.pem", directory / "key.pem")


def _contents(directory: Path) -> list[bytes]:
    return [(directory / name).read_bytes() for name in ("cert.pem", "key.pem")]


@pytest.mark.parametrize(("days_left", "is_renewed"), [(14, True), (16, False)])
def test_a_certificate_is_renewed_with_its_key_before_any_warning(
    tmp_path: Path, days_left: int, is_renewed: bool
) -> None:
    _own_files(tmp_path / "own", days_left)
    cert, key = _contents(tmp_path / "own")
    keep_self_signed(tmp_path / "own", ["localhost"], 1)
    assert [each in (cert, key) for each in _contents(tmp_path / "own")] == [not is_renewed, True]


def test_a_certificate_from_the_future_is_made_again(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    with monkeypatch.context() as wrong_clock:
        wrong_clock.setattr("raftkv.system.certificates.CLOCK_SKEW", datetime.timedelta(days=-100))
        _own_files(tmp_path / "own", 465)
    _, key = _contents(tmp_path / "own")
    keep_self_signed(tmp_path / "own", ["localhost"], 1)
    cert, kept_key = _contents(tmp_path / "own")
    assert x509.load_pem_x509_certificate(cert).not_valid_before_utc < datetime.datetime.now(datetime.UTC)
    assert kept_key == key


def test_the_certificate_of_an_operator_is_not_renewed(tmp_path: Path) -> None:
    create_ca("own", datetime.timedelta(days=3)).save(tmp_path / "cert.pem", tmp_path / "key.pem")
    before = _contents(tmp_path)
    keep_self_signed(tmp_path, ["localhost"], 1)
    assert _contents(tmp_path) == before


def test_a_failed_renewal_does_not_stop_the_start(tmp_path: Path, caplog: pytest.LogCaptureFixture) -> None:
    _own_files(tmp_path / "own", 3)
    before = _contents(tmp_path / "own")
    (tmp_path / "own" / ".cert.pem.part").mkdir()
    keep_self_signed(tmp_path / "own", ["localhost"], 1)
    assert _contents(tmp_path / "own") == before
    assert caplog.messages == ["failed to renew self-signed certificate"]


def test_tls_08_unwritable_directory_is_reported(tmp_path: Path) -> None:
    (tmp_path / "data").write_bytes(b"a file")
    with pytest.raises(StartError, match="--auto-tls: cannot store a certificate in"):
        load_tls(settings(tmp_path, *HTTPS_CLIENTS, "--auto-tls"))
