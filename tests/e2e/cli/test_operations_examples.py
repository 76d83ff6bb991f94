"""The examples of docs/operations that need one member at most, run as they are printed."""

import json
import shutil
import ssl
import subprocess
import sys
from collections.abc import Iterator
from contextlib import closing, contextmanager
from http.client import HTTPSConnection
from pathlib import Path

import pytest
from cryptography.hazmat.primitives.serialization import pkcs12

from bench.harness.ports import free_port
from raftkv.system.certificates import KeyPair
from tests.support.cli import raftkv_script
from tests.support.manual import Example, blocks, examples, section
from tests.support.patience import PATIENCE_S
from tests.support.processes import RAFTKV, Server, clean_environment
from tests.support.waiting import wait_until

pytestmark = pytest.mark.slow

SECURITY = "docs/operations/security.md"
ENCRYPTION = "docs/operations/encryption.md"


@contextmanager
def serving(server: Server) -> Iterator[Server]:
    try:
        yield server.start()
    finally:
        server.stop()


def output_of(example: Example, directory: Path, server: Server | None = None) -> str:
    """Runs the command in a shell. `server` takes the place of the default endpoint."""
    raftkv_script(directory)
    environ = clean_environment()
    environ["PATH"] = f"{directory}:{environ['PATH']}"
    environ["ETCDCTL_COMMAND_TIMEOUT"] = "60s"
    if server is not None:
        environ["ETCDCTL_ENDPOINTS"] = server.endpoint
    argv = ("bash", "-c", example.command)
    done = subprocess.run(argv, stdout=subprocess.PIPE, stderr=subprocess.STDOUT, text=True, cwd=directory, env=environ)
    return done.stdout


def check(shown: list[Example], directory: Path, server: Server | None = None) -> None:
    for example in shown:
        printed = output_of(example, directory, server)
        assert example.shows(printed), f"$ {example.command}\n{printed}"


def test_certificates_are_created_and_kept_until_they_are_due(tmp_path: Path) -> None:
    check(examples(section(SECURITY, "TLS")), tmp_path)
    check(examples(section(SECURITY, "Renewing certificates")), tmp_path)


def test_the_certificate_for_the_console_allows_a_login_with_a_password(tmp_path: Path) -> None:
    check([Example("raftkv certs tls local=127.0.0.1 root", "...")], tmp_path)
    check(examples(section(SECURITY, "A certificate for the console")), tmp_path)
    tls = tmp_path / "tls"
    password = (tls / "console/browser.password").read_bytes().strip()
    key, cert, _ = pkcs12.load_key_and_certificates((tls / "console/browser.p12").read_bytes(), password)
    KeyPair(cert, key).save(tmp_path / "imported.pem", tmp_path / "imported.key")
    (tmp_path / "root-password").write_text("secret")
    flags = [f"--cert-file={tls}/local/cert.pem", f"--key-file={tls}/local/key.pem", "--client-cert-auth"]
    flags += [f"--trusted-ca-file={tls}/local/ca.pem", f"--initial-root-password-file={tmp_path}/root-password"]
    server = Server(RAFTKV, tmp_path, flags)
    server.client_url = f"https://{server.endpoint}"

    def request(path: str, body: bytes | None, pair: tuple[Path, Path], token: str = "") -> tuple[int, bytes]:
        context = ssl.create_default_context(cafile=tls / "console/ca.pem")
        context.load_cert_chain(*pair)
        with closing(HTTPSConnection(server.endpoint, timeout=PATIENCE_S, context=context)) as connection:
            connection.request("POST" if body else "GET", path, body, {"Authorization": token} if token else {})
            response = connection.getresponse()
            return response.status, response.read()

    browser = tmp_path / "imported.pem", tmp_path / "imported.key"
    login = b'{"name": "root", "password": "secret"}'
    server.spawn()
    try:
        server.wait_logged("ready to serve client requests")
        assert request("/console", None, browser)[0] == 200
        assert request("/v3/inspect/cluster", b"{}", browser)[0] != 200, "the certificate alone is nobody"
        token = json.loads(request("/v3/auth/authenticate", login, browser)[1])["token"]
        assert request("/v3/inspect/cluster", b"{}", browser, token)[0] == 200
        named = tls / "root/cert.pem", tls / "root/key.pem"
        assert b"raftkv certs --browser" in request("/v3/auth/authenticate", login, named)[1]
    finally:
        server.stop()


def test_users_are_added_and_a_certificate_resets_the_root_password(tmp_path: Path) -> None:
    text = section(SECURITY, "A forgotten root password").replace(":2378", f":{free_port()}")
    issue, reset = examples(text)
    [flags] = blocks("text", text)
    check([issue], tmp_path)
    port = free_port()
    server = Server(RAFTKV, tmp_path, flags.replace("127.0.0.1:2379,", f"127.0.0.1:{port},").split())
    server.endpoint = f"127.0.0.1:{port}"
    with serving(server):
        check(examples(section(SECURITY, "Users and permissions")), tmp_path, server)
        check([reset], tmp_path)
        check([Example("raftkv --user root:new-secret put key value", "OK")], tmp_path, server)


@pytest.mark.parametrize("saved", [None, "\ufeffcorrect h\u00fbrse \r\n"], ids=["as shown", "by Windows"])
def test_a_root_password_rejects_a_put_and_logs_in(tmp_path: Path, saved: str | None) -> None:
    create, serve, *puts = examples(section(SECURITY, "A root password at the first start"))
    check([create], tmp_path)
    if saved is not None:
        (tmp_path / "root-password").write_bytes(saved.encode())
    flag, file = serve.command.split()[2:4]
    with serving(Server(RAFTKV, tmp_path, [flag, str(tmp_path / file)])) as server:
        check(puts, tmp_path, server)
        (tmp_path / "etcdctl").symlink_to(Path(sys.executable).with_name("raftkv"))
        piped = Example("cat root-password | etcdctl --user root put greeting hello", "Password: OK")  # as in Compose
        check([piped], tmp_path, server)
        (tmp_path / "more").write_bytes((tmp_path / file).read_bytes() + b"for the child\n")
        check([Example("raftkv --user root lock name cat <more", "for the child")], tmp_path, server)
        (tmp_path / "values").write_text("first\nsecond\n")
        (tmp_path / "wide").write_text("secret\n", "utf-16")
        rejected = [
            Example("raftkv --user root put greeting hello <wide", "...as UTF-16 does. Save it as UTF-8"),
            Example("raftkv user add --interactive=false alice <wide", "...as UTF-16 does. Save it as UTF-8"),
            Example("raftkv --user root put greeting hello <values", "...authentication failed..."),
            Example("raftkv --user root put greeting <root-password", "...the password is missing..."),
            Example("cat root-password | raftkv --user root put greeting hello", "...the password is missing..."),
        ]
        check(rejected, tmp_path, server)


def test_the_statefulsets_check_of_a_password_from_windows(tmp_path: Path) -> None:
    (tmp_path / "password").write_bytes("\ufeffsecret\r\n".encode())
    in_pod = [
        Example(command.removeprefix("kubectl exec raftkv-0 -- ").replace("/etc/raftkv/root", str(tmp_path)), output)
        for command, output in examples(section("docs/operations/statefulset.md", "Check the password"))
    ]
    with serving(Server(RAFTKV, tmp_path, [f"--initial-root-password-file={tmp_path}/password"])) as server:
        check(in_pod, tmp_path, server)


def test_a_write_appears_in_the_audit_log(tmp_path: Path) -> None:
    put, tail = examples(section(SECURITY, "Audit log"))
    with serving(Server(RAFTKV, tmp_path, ["--audit-log=audit.log"])) as server:
        check([put], tmp_path, server)
        wait_until("the log has the documented line", lambda: tail.shows(output_of(tail, tmp_path)))


def test_an_encrypted_snapshot_is_saved_and_restored(member: Server, tmp_path: Path) -> None:
    pytest.importorskip("pyrage")
    if shutil.which("age") is None:
        pytest.skip("the tool age is not installed: apt-get install age")
    check(examples(section(ENCRYPTION, "Create a key")), tmp_path)
    check(examples(section(ENCRYPTION, "Save and restore")), tmp_path, member)
