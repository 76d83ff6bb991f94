"""The verdicts of the certificate matrix, from real members and their clients."""

import shutil
import subprocess
import sys
from contextlib import ExitStack, contextmanager

import pytest

from bench.etcd import VERSION
from raftkv.client import Client
from tests.support import etcd_tools
from tests.support.certificate_matrix import CLIENT, SERVER, Case, ca, cases, leaf
from tests.support.processes import RAFTKV, Program, Server, clean_environment, free_port
from tests.support.waiting import wait_until

pytestmark = pytest.mark.differential

GOOD_CA = ca("good")
GOOD = Case([leaf("good member", GOOD_CA)], [GOOD_CA])
RAFTKV_CLI = (sys.executable, "-m", "raftkv")


@pytest.fixture(scope="module")
def tools(tmp_path_factory):
    """etcd and etcdctl of the reference release: older ones were built with other rules."""
    try:
        etcd, etcdctl = (
            str(etcd_tools.program_of(VERSION, name, tmp_path_factory.mktemp(name))) for name in ("etcd", "etcdctl")
        )
    except etcd_tools.ToolMissingError as error:
        pytest.skip(str(error))
    return Program("etcd", (etcd,)), (etcdctl,)


class Secured(Server):
    """A member with a second client URL, which requires certificates."""

    def __init__(self, program, directory, own, ca_file):
        super().__init__(program, directory, [f"--cert-file={own.cert}", f"--key-file={own.key}"])
        self.url, self._ca_file = f"https://127.0.0.1:{free_port()}", ca_file

    def command(self, extra_flags=()):
        flags = [f"--listen-client-urls={self.client_url},{self.url}", f"--trusted-ca-file={self._ca_file}"]
        return super().command(flags)


@contextmanager
def running(server):
    try:
        yield server.start()
    finally:
        server.stop()


def check_put(cli, url, own, ca_file, is_accepted):
    """Returns the error output. A client that is rejected retries until its time is up."""
    wait = "30s" if is_accepted else "1s"
    flags = [f"--endpoints={url}", f"--cacert={ca_file}", f"--cert={own.cert}", f"--key={own.key}"]
    command = [*cli, *flags, f"--dial-timeout={wait}", f"--command-timeout={wait}", "put", "a", "b"]
    done = subprocess.run(command, capture_output=True, text=True, env=clean_environment(), check=False)
    assert (done.returncode == 0) == is_accepted, done.stderr
    return done.stderr


@pytest.fixture(scope="module")
def member(tmp_path_factory):
    """One raftkv for all cases, because it reloads its CA file."""
    directory = tmp_path_factory.mktemp("member")
    good = GOOD.write(directory / "files")
    with running(Secured(RAFTKV, directory, good, good.ca)) as server:
        yield server, directory / "files"


@pytest.mark.nightly  # tests/unit/rpc/test_tls_chains.py checks raftkv's verdicts at every change
@pytest.mark.parametrize("name", cases())
def test_etcd_and_raftkv_give_the_listed_verdicts(name, tools, member, tmp_path):
    (etcd, etcdctl), case = tools, cases()[name]
    case = case._replace(trusted=[*case.trusted, GOOD_CA])
    files, good = case.write(tmp_path / "case"), GOOD.write(tmp_path / "good")
    if SERVER in case.roles:
        with running(Secured(etcd, tmp_path / "server", files, good.ca)) as server:
            check_put(etcdctl, server.url, good, files.ca, case.etcd)
            if case.etcd:
                output = check_put(RAFTKV_CLI, server.url, good, files.ca, case.raftkv is True)
                assert case.raftkv is True or case.raftkv in output
    if CLIENT in case.roles:
        with running(Secured(etcd, tmp_path / "client", good, files.ca)) as server:
            check_put(etcdctl, server.url, files, good.ca, case.etcd)
        server, directory = member
        shutil.copy(files.ca, directory / "next")
        (directory / "next").replace(directory / "ca")  # written in place, the old CAs would stay for some seconds
        if isinstance(case.raftkv, bool):
            check_put(etcdctl, server.url, files, good.ca, case.raftkv)
            return
        logged = len(server.log_text())

        def is_explained():  # not every rejection is logged
            check_put(etcdctl, server.url, files, good.ca, False)
            return case.raftkv in server.log_text()[logged:]

        wait_until("the cause in the log", is_explained)


def test_members_and_clients_that_all_have_the_subject_of_their_ca_form_a_cluster(tools, tmp_path):
    root = ca("etcd")

    def issue(name):
        return Case([leaf("etcd", root, ca_id=None)], [root]).write(tmp_path / name)

    peer_urls = {name: f"https://127.0.0.1:{free_port()}" for name in ("a", "b")}
    with ExitStack() as stack:
        members = []
        for name, url in peer_urls.items():
            own, peer = issue(f"{name}-server"), issue(f"{name}-peer")
            server = Secured(RAFTKV, tmp_path / name, own, own.ca)
            server.peer_url = url
            server._extra_flags += (
                f"--name={name}",
                f"--initial-cluster={','.join(map('='.join, peer_urls.items()))}",
                f"--peer-cert-file={peer.cert}",
                f"--peer-key-file={peer.key}",
                f"--peer-trusted-ca-file={peer.ca}",
            )
            stack.callback(server.stop)
            server.spawn()
            members.append(server)
        files = issue("client")
        for server in members:
            server.wait_serving()
            for cli in (tools[1], RAFTKV_CLI):
                check_put(cli, server.url, files, files.ca, True)
            with Client(server.url, ca=files.ca, cert=files.cert, key=files.key) as client:
                assert client.get("a").value == b"b"
