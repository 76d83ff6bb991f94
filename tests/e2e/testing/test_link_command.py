"""`raftkv link`: the link as a command, in front of any endpoints."""

import json
import socket
from contextlib import ExitStack

import pytest

from bench.harness.ports import free_port
from raftkv.cli.main import run
from raftkv.client import Client, EtcdError, OutcomeUnknown
from raftkv.testing import Server
from tests.e2e.platforms.test_other_systems import command_on, run_on
from tests.e2e.testing.support import served_link, unanswered
from tests.support.cli import parse, run_cli
from tests.support.patience import PATIENCE_S
from tests.support.waiting import stays_true, wait_until

CALL_EXPIRES_S = 0.5


@pytest.fixture(scope="module")
def server():
    with Server() as server:
        yield server


@pytest.fixture(scope="module")
def secure():
    with Server(tls="mutual") as server:
        yield server


@pytest.fixture(scope="module")
def shared_link(server):
    """Two endpoints that lead to the same member."""
    with served_link(server.endpoint, f"localhost:{server.port}", "--host-whitelist=Link") as link:
        yield link


@pytest.fixture
def link(shared_link, server):
    shared_link.post("/reset")
    server.reset()
    return shared_link


def check_a_response_is_dropped(link, **options):
    with (
        Client(link.endpoints, timeout=PATIENCE_S, **options) as client,
        Client(link.status()["targets"], timeout=PATIENCE_S, **options) as direct,
    ):
        direct.delete("k")
        with unanswered(link, direct, lambda: client.put("k", "v")) as outcome:
            assert isinstance(outcome.exception(), OutcomeUnknown)
        assert client.get("k").version == 1
    assert link.status()["counts"] == {"cut_connections": 0, "delayed_connections": 0, "dropped_responses": 1}


def wait_for_warning(link, text, endpoint, **options):
    def fails_and_warns():
        with Client(endpoint, timeout=CALL_EXPIRES_S, **options) as client, pytest.raises(EtcdError):
            client.get("k")
        return text in link.stderr()

    wait_until(f"the link says {text!r}", fails_and_warns)


def test_in_front_of_etcd(etcd_server):
    with served_link(etcd_server.endpoint) as link:
        check_a_response_is_dropped(link)


def test_in_front_of_a_unix_socket(monkeypatch):
    with Server(flags=["--listen-client-urls=unix://clients.sock"]) as server:
        monkeypatch.chdir(server.directory)
        with served_link("unix://clients.sock") as link:
            check_a_response_is_dropped(link)


def test_on_an_imitated_macos(server):
    with served_link(server.endpoint, raftkv=command_on("darwin", "raftkv")) as link:
        check_a_response_is_dropped(link)
        assert "1 response dropped" in run_on("darwin", "raftkv", "link", "status", f"--address={link.control}").stdout


def test_faults_add_up_on_the_members_that_are_named(link, capsys):
    def command(line):
        assert run(["link", *line.split(), f"--address={link.control}"]) == 0
        return capsys.readouterr().out

    def faults_after(line):
        return [each.rpartition("  ")[2] for each in command(line).splitlines()[:2]]

    assert faults_after("cut 1") == ["cut", "no fault"]
    assert faults_after("delay 5ms") == ["cut, delayed by 5 ms each way", "delayed by 5 ms each way"]
    with Client(link.endpoints[1], timeout=PATIENCE_S) as client:
        assert client.get("k") is None
    assert faults_after("delay 0 1 2") == ["cut", "no fault"]
    assert faults_after("drop-responses 2") == ["cut", "drops responses"]
    assert faults_after("heal") == ["no fault", "no fault"]
    assert json.loads(command("status -o json"))["counts"]["delayed_connections"] > 0
    assert command("reset").endswith("so far: 0 connections cut, 0 delayed, 0 responses dropped\n")


def test_reset_discards_a_held_write(link):
    with Client(link.endpoints[0], timeout=PATIENCE_S) as client:
        client.get("k")
        link.post("/cut")
        with pytest.raises(OutcomeUnknown):
            client.with_timeout(CALL_EXPIRES_S).put("k", "late")
        wait_until("the cut is counted", lambda: link.status()["counts"]["cut_connections"])
        link.post("/reset")
        stays_true("nothing is written", lambda: client.get("k") is None, 0.3)


@pytest.mark.parametrize(
    ("line", "options", "code", "message"),
    [
        ("POST /cut?member=1&member=3", {}, 400, "there is no member '3'"),
        ("POST /cut?member=leader", {}, 400, "give its number: 1 (http://"),
        ("POST /cut?member=", {}, 400, "there is no member ''"),
        ("POST /cut?members=1", {}, 400, "has no parameter 'members'"),
        ("POST /heal?member=1", {}, 400, "it takes none"),
        ("POST /cut", {"body": '{"member": 1}'}, 400, "put parameters into the URL"),
        ("POST /delay", {}, 400, "needs one time"),
        ("POST /delay?time=1s&time=2s", {}, 400, "needs one time"),
        ("POST /delay?time=50", {}, 400, "such as 50ms"),
        ("POST /delay?time=-1s", {}, 400, "from 0 to 60s"),
        ("POST /delay?time=2m", {}, 400, "from 0 to 60s"),
        ("POST /kill", {}, 404, "there are /status, /cut"),
        ("GET /cut", {}, 405, "needs POST"),
        ("POST /cut", {"headers": {"Origin": "http://page.example"}}, 403, "web pages may not"),
        ("POST /heal", {"headers": {"Origin": "null"}}, 403, "web pages may not"),
        ("POST /cut", {"headers": {"Host": "127.0.0.1.page.example"}}, 403, "--host-whitelist"),
        ("GET /status", {"headers": {"Host": "page.example:2470"}}, 403, "--host-whitelist"),
        ("POST /cut", {"headers": {"Host": "["}}, 403, "--host-whitelist"),
    ],
)
def test_a_bad_request_changes_nothing(link, line, options, code, message):
    before = link.post("/delay?time=1ms&member=2")
    status, body = link.request(line, **options)
    assert status == code
    assert message in body["error"]
    assert link.status() == before


@pytest.mark.parametrize("host", ["localhost", "link", "[::1]"])
def test_the_endpoints_have_the_host_that_the_caller_used(link, host):
    _, status = link.request("GET /status", headers={"Host": f"{host}:2470"})
    assert status["endpoints"] == [each.replace("127.0.0.1", host) for each in link.endpoints]


def test_the_default_address_is_loopback():
    assert parse("link", "serve", "any")["address"] == parse("link", "cut")["address"] == "127.0.0.1:2470"


@pytest.mark.parametrize(
    ("line", "code", "message"),
    [
        ("cut 3 --address={control}", 2, "there is no member '3'"),
        ("cut --address={member}", 1, "is not the control address of a link"),
        ("cut --address=127.0.0.1:{free}", 1, "Start one with `raftkv link serve"),
        ("serve {member} --address=:0", 2, "not HOST:PORT"),
        ("serve {member} --address={control}", 1, "Address already in use"),
        ("serve {member} --address=127.0.0.1:65535", 2, "too few ports"),
        ("serve {member} --address=127.0.0.1:{before_member}", 2, "an endpoint of the link itself"),
        ("serve ftp://{member}", 2, "must start with http://"),
        ("serve {member} --cacert=ca.pem", 2, "needs both --cert-file and --key-file"),
        ("serve {member} --cert-file=a --key-file=b --cert=c --key=d", 2, "all of --cert, --key and --cacert"),
        ("serve {member} --cert-file=missing.pem --key-file=b", 1, "--cert-file missing.pem"),
    ],
)
def test_a_command_says_what_is_wrong(link, server, line, code, message):
    words = line.format(control=link.control, member=server.endpoint, before_member=server.port - 1, free=free_port())
    done = run_cli(["link", *words.split()])
    assert (done.returncode, done.stdout) == (code, b"")
    assert message in done.stderr.decode()


def test_it_stops_with_connections_open(server):
    with ExitStack() as connections, served_link(server.endpoint) as link:
        connections.enter_context(Client(link.endpoints, timeout=PATIENCE_S)).get("k")
        link.post("/cut")
        for url in (link.control, *link.endpoints):
            connections.enter_context(socket.create_connection(url.removeprefix("http://").split(":"))).send(b"P")
        wait_until("the cut is counted", lambda: link.status()["counts"]["cut_connections"])


def test_a_member_that_is_down_is_reported_once():
    with served_link(f"127.0.0.1:{free_port()}") as link:
        for _ in range(2):
            wait_for_warning(link, "cannot connect to", link.endpoints[0])
        assert len(link.stderr().splitlines()) == 1


# --- TLS


def certificate_flags(server):
    directory = server.directory.parent
    return [f"--cert-file={directory}/server-cert.pem", f"--key-file={directory}/server-key.pem"]


def test_without_a_certificate_tls_passes_through_and_keeps_its_responses(server, secure):
    with served_link(server.url, secure.url) as link:
        before = link.post("/delay?time=1ms")
        code, body = link.request("POST /drop-responses")
        assert (code, link.status()) == (409, before)
        assert "--cert-file" in body["error"]
        with Client(link.endpoints[1], timeout=PATIENCE_S, **secure.client_options) as client:
            client.put("k", "v")
        assert link.status()["counts"]["delayed_connections"] > 0


def test_with_certificates_it_drops_responses_but_does_not_lend_its_own(secure):
    files = secure.client_options
    flags = (f"--cacert={files['ca']}", f"--cert={files['cert']}", f"--key={files['key']}")
    with served_link(secure.endpoint, *certificate_flags(secure), *flags) as link:
        check_a_response_is_dropped(link, **files)
        wait_for_warning(link, "TLS with a program failed", link.endpoints[0], ca=files["ca"])


def test_a_member_that_it_cannot_verify_is_reported(secure):
    with served_link(secure.url, *certificate_flags(secure)) as link:
        wait_for_warning(link, f"TLS with {secure.url} failed", link.endpoints[0], **secure.client_options)


def test_tls_cannot_hide_behind_a_plaintext_endpoint(secure):
    with served_link(secure.endpoint) as link:
        wait_for_warning(link, "write https://", link.endpoints[0].replace("http", "https"), **secure.client_options)
