"""`raftkv certs`."""

import os
import re
import ssl
import urllib.request
from datetime import timedelta
from pathlib import Path

import pytest
from cryptography import x509
from cryptography.hazmat.primitives import hashes
from cryptography.hazmat.primitives.asymmetric import ed25519
from cryptography.hazmat.primitives.serialization import Encoding, load_pem_private_key

from raftkv.cli.main import run
from raftkv.system import certificates
from raftkv.system.certificates import KeyPair
from tests.support.cluster import Cluster
from tests.support.processes import RAFTKV, START_S
from tests.support.waiting import wait_until

MEMBER = "m1=localhost,127.0.0.1"
DAY = timedelta(days=1)


@pytest.fixture
def certs(tmp_path, monkeypatch, capsys):
    """Runs `raftkv certs tls ARGUMENTS` in an empty directory. Returns stdout, or stderr if `code` is not 0."""
    monkeypatch.chdir(tmp_path)

    def certs(*arguments, code=0, directory="tls"):
        exit_code = run(["certs", directory, *arguments])
        output = capsys.readouterr()
        assert exit_code == code, output.err
        return output.err if code else output.out

    return certs


def load(name):
    cert = x509.load_pem_x509_certificate(Path(f"tls/{name}/cert.pem").read_bytes())
    return KeyPair(cert, load_pem_private_key(Path(f"tls/{name}/key.pem").read_bytes(), None))


def save(name, pair, **options):
    pair.save(Path(f"tls/{name}/cert.pem"), Path(f"tls/{name}/key.pem"), **options)


def files():
    return {path: path.read_bytes() for path in Path().rglob("*") if path.is_file()}


def test_cluster_serves_with_the_printed_flags(certs, tmp_path):
    output = certs("m0=127.0.0.1", "m1=127.0.0.1", "m2=127.0.0.1", "alice", directory=str(tmp_path / "tls"))
    *member_flags, ca, cert, key = re.findall(r"--\S+", output)
    cluster = Cluster(RAFTKV, tmp_path)
    for member in cluster.members:
        member.client_url = member.client_url.replace("http:", "https:")
        member.peer_url = member.peer_url.replace("http:", "https:")
        member.once = tuple(flag.replace("/m0/", f"/{member.name}/") for flag in member_flags)
    cluster.use_initial_cluster(cluster.members)
    url = cluster.members[0].client_url

    def version(url, *, with_certificate):
        context = ssl.create_default_context(cafile="tls/alice/ca.pem")
        context.verify_flags |= ssl.VERIFY_X509_STRICT  # the default since Python 3.13
        if with_certificate:
            context.load_cert_chain("tls/alice/cert.pem", "tls/alice/key.pem")
        handlers = urllib.request.ProxyHandler({}), urllib.request.HTTPSHandler(context=context)
        with urllib.request.build_opener(*handlers).open(f"{url}/version", timeout=60) as response:
            return response.read()

    try:
        for member in cluster.members:
            member.spawn()
        put = ["put", "greeting", "hello", f"--endpoints={url}", ca, cert, key]
        wait_until("a quorum accepts a write", lambda: run(put) == 0, START_S)
        assert b"etcdserver" in version(url, with_certificate=True)
        with pytest.raises(OSError, match=r"(?i)certificate.required|closed|reset|EOF|broken pipe"):
            version(url, with_certificate=False)
    finally:
        cluster.discard()


def test_files_are_private_and_the_ca_key_is_not_copied(certs):
    certs(MEMBER, "alice")
    assert {path.stat().st_mode & 0o777 for path in files()} == {0o600}
    assert {path.stat().st_mode & 0o777 for path in Path("tls").iterdir()} == {0o700}
    assert sorted(os.listdir("tls/m1")) == ["ca.pem", "cert.pem", "key.pem"]
    assert list(files().values()).count(Path("tls/ca/key.pem").read_bytes()) == 1


@pytest.mark.skipif(os.geteuid() != 0, reason="needs root")
def test_owner_gets_everything_but_the_ca(certs):
    certs(MEMBER, "--owner=10001")
    assert {path.stat().st_uid for path in (Path("tls/m1"), *Path("tls/m1").iterdir())} == {10001}
    assert {path.stat().st_uid for path in Path("tls/ca").iterdir()} == {0}


def test_second_run_only_adds_what_is_missing(certs):
    certs(MEMBER, "alice")
    save("alice", load("alice"), password=b"secret")
    with Path("tls/m1/ca.pem").open("ab") as bundle:
        bundle.write(certificates.create_ca("next", DAY).cert_pem)
    before = files()
    assert certs("m1=127.0.0.1,localhost", "alice", "bob").splitlines()[:3] == [
        "kept the certificate in tls/m1, for 127.0.0.1, localhost",
        "kept the certificate in tls/alice, for a client",
        "created the certificate in tls/bob, for a client",
    ]
    assert before.items() < files().items()


@pytest.mark.parametrize("days", [29, -1])
def test_expiring_certificate_is_renewed(certs, days):
    certs("alice")
    save("alice", certificates.issue(load("ca"), "alice", (), days * DAY))
    assert certs("alice").startswith("renewed the certificate in tls/alice")
    assert certificates.remaining_lifetime(load("alice").cert) > 364 * DAY


def test_a_certificate_for_a_browser_is_renewed_only_as_one(certs):
    certs("console", "--browser")
    archive = Path("tls/console/browser.p12")
    before = archive.read_bytes()
    assert certs("console", "--browser").startswith("kept the certificate in tls/console, for a browser")
    save("console", certificates.issue_for_browser(load("ca"), "console", DAY))
    assert "is for a browser, not for a client" in certs("console", code=1)
    assert certs("console", "--browser").startswith("renewed")
    assert (load("console").cert.subject.rfc4514_string(), archive.read_bytes() != before) == ("O=console", True)
    assert {path.stat().st_mode & 0o777 for path in files()} == {0o600}
    certs("console", "--force")
    assert sorted(os.listdir("tls/console")) == ["ca.pem", "cert.pem", "key.pem"]


def foreign():
    return certificates.create_ca("other", DAY)


@pytest.mark.parametrize(
    ("change", "argument", "error"),
    [
        (lambda: None, "m1", "tls/m1/cert.pem is for localhost, 127.0.0.1, not for a client"),
        (lambda: save("m1", foreign()), MEMBER, "tls/m1/cert.pem was not issued by this CA"),
        (lambda: save("m1", load("m1")._replace(key=foreign().key)), MEMBER, "tls/m1/key.pem is not the key of"),
        (lambda: Path("tls/m1/key.pem").write_text("x"), MEMBER, "tls/m1/key.pem is not the key of"),
        (lambda: Path("tls/m1/cert.pem").unlink(), MEMBER, "tls/m1 has only one of cert.pem and key.pem"),
        (lambda: Path("tls/m1/ca.pem").write_bytes(foreign().cert_pem), MEMBER, "ca.pem is not the certificate of"),
        (lambda: Path("tls/m1/ca.pem").write_text("x"), MEMBER, "ca.pem is not the certificate of"),
        (lambda: Path("tls/ca").rename("old-ca"), MEMBER, "tls/m1/cert.pem was not issued by this CA"),
    ],
)
def test_mismatching_files_are_replaced_only_with_force(certs, change, argument, error):
    certs(MEMBER)
    change()
    before = files()
    assert error in certs("alice", argument, code=1)
    assert files() == before
    assert "replaced the certificate in tls/m1" in certs(argument, "--force")
    assert certs(argument).startswith("kept the certificate in tls/m1")


@pytest.mark.parametrize(
    ("change", "error"),
    [
        (lambda: Path("tls/ca/key.pem").unlink(), "the CA is incomplete: tls/ca/key.pem is missing"),
        (lambda: save("ca", load("ca"), password=b"secret"), "cannot load the CA in tls/ca"),
        (lambda: save("ca", load("ca")._replace(key=foreign().key)), "tls/ca/key.pem is not the key of"),
        (lambda: save("ca", load("ca")._replace(key=ed25519.Ed25519PrivateKey.generate())), "not an elliptic-curve"),
        (lambda: save("ca", certificates.create_ca("old", -DAY)), "the CA expired on"),
    ],
)
def test_unusable_ca_is_never_replaced(certs, change, error):
    certs(MEMBER)
    change()
    before = files()
    assert error in certs("alice", "--force", code=1)
    assert files() == before


@pytest.mark.parametrize(("name", "is_renewed"), [("raftkv authority", True), ("Example", False)])
def test_ca_without_key_usage_is_renewed_only_if_an_earlier_release_created_it(certs, name, is_renewed):
    ca = certificates.create_ca(name, 400 * DAY)
    dates = ca.cert.not_valid_before_utc, ca.cert.not_valid_after_utc
    builder = x509.CertificateBuilder(ca.cert.subject, ca.cert.subject, ca.key.public_key(), 1, *dates)
    old = ca._replace(cert=builder.sign(ca.key, hashes.SHA256()))
    for directory in ("tls/ca", "tls/alice"):
        os.makedirs(directory)
    save("ca", old)
    save("alice", certificates.issue(old, "alice", (), 100 * DAY))
    Path("tls/alice/ca.pem").write_bytes(old.cert_pem)

    output = certs("alice")
    assert ("renewed the CA certificate" in output) == (load("ca").cert != old.cert) == is_renewed
    assert "kept the certificate in tls/alice" in output
    assert Path("tls/alice/ca.pem").read_bytes() == load("ca").cert.public_bytes(Encoding.PEM)
    load("alice").cert.verify_directly_issued_by(load("ca").cert)


@pytest.mark.parametrize(
    ("arguments", "error"),
    [
        ([], "missing argument NAME"),
        *(([name], "invalid name") for name in ("ca", "../up", "=host", ".hidden", "x" * 65, "a\nb", "\udcff")),
        (["m1="], "lists no hosts"),
        *(
            ([f"m1={host}"], "is not a host name or an IP address")
            for host in ("https://db1", "db1:2379", "10.0.0.256", "[::1]", "a b", "a..b", "bücher.example")
        ),
        (["m1=a", "m1=b"], "m1 is given twice"),
        (["m1=a", "--browser"], "is a member"),
        (["m1", "--owner=-1"], "is not a user id"),
    ],
)
def test_invalid_arguments_create_nothing(certs, arguments, error):
    assert error in certs(*arguments, code=2)
    assert os.listdir() == []


def test_all_forms_of_hosts_are_accepted(certs):
    certs("m1=::1,*.db.example,my_host,db1.example.")
    names = load("m1").cert.extensions.get_extension_for_class(x509.SubjectAlternativeName).value
    assert [str(name.value) for name in names] == ["::1", "*.db.example", "my_host", "db1.example."]


def test_unusable_directory(certs):
    assert "must be the output directory" in certs("alice", directory=MEMBER, code=2)
    Path("tls").touch()
    assert "cannot create certificates in tls" in certs("alice", code=1)
