"""The commands that a corrupt member and `raftkv salvage` print, run as they are printed."""

import os
import re
import shlex
import subprocess
from contextlib import contextmanager

import pytest

from bench.harness.ports import free_port
from raftkv.client import Client, EtcdError
from raftkv.system.launcher.command import clean_environment
from tests.support.cli import raftkv_script
from tests.support.salvage import flip, store_file
from tests.support.waiting import wait_until

pytestmark = pytest.mark.slow


class Shell:
    """Has the member's usual URLs in its environment."""

    def __init__(self, directory):
        (directory / "bin").mkdir()
        self.directory, self.url, peer_url = directory, *(f"http://127.0.0.1:{free_port()}" for _ in range(2))
        self.environ = clean_environment() | {
            "PATH": f"{raftkv_script(directory / 'bin').parent}:{os.environ['PATH']}",
            "ETCD_LISTEN_CLIENT_URLS": self.url,
            "ETCD_ADVERTISE_CLIENT_URLS": self.url,
            "ETCD_LISTEN_PEER_URLS": peer_url,
            "ETCD_INITIAL_ADVERTISE_PEER_URLS": peer_url,
            "ETCD_INITIAL_CLUSTER": f"default={peer_url}",
        }

    def run(self, command, status=0):
        done = subprocess.run(
            ["sh", "-c", command], cwd=self.directory, env=self.environ, capture_output=True, text=True
        )
        assert done.returncode == status, done.stderr
        return done.stdout + done.stderr

    @contextmanager
    def serving(self, command):
        with subprocess.Popen(["sh", "-c", f"exec {command}"], cwd=self.directory, env=self.environ) as process:
            try:
                with Client(self.url) as client:
                    wait_until("the member serves", lambda: process.poll() is not None or is_serving(client))
                    yield client
            finally:
                process.terminate()


def is_serving(client):
    try:
        client.get("key")
    except EtcdError:
        return False
    return True


def test_the_advice_for_a_member_with_a_wal_dir(tmp_path):
    shell, data_dir = Shell(tmp_path), tmp_path / "it's data"
    usual = f"raftkv serve --data-dir={shlex.quote(str(data_dir))} --wal-dir=wal"
    with shell.serving(usual) as client:
        for key in ("deleted", "kept"):
            client.put(key, "value")
        client.delete("deleted")
        client.put("rotten", "ROTTEN-VALUE")
    flip(store_file(data_dir), b"ROTTEN-VALUE")
    report = shell.run(re.findall(r"`(raftkv salvage [^`]*)`", shell.run(usual, status=1))[-1])
    assert "Lost key: rotten" in report
    serve = report.splitlines()[-1]
    with_old_wal = re.sub(r"'?--wal-dir=.*", "--wal-dir=wal", serve)
    flag = re.findall(r"Start it with (--wal-dir=.*)", shell.run(with_old_wal, status=1))[-1]
    for command in (with_old_wal.replace("--wal-dir=wal", flag), serve):
        with shell.serving(command) as client:
            assert [client.get(key) is not None for key in ("deleted", "kept", "rotten")] == [False, True, False]
    (data_dir.with_name("it's data-salvaged") / "member" / "wal").rename(tmp_path / "lost")
    advice = re.findall(r"salvage its store: (raftkv salvage .*)", shell.run(with_old_wal, status=1))[-1]
    assert "Salvaged 1 keys" in shell.run(advice)
