"""`raftkv statefulset check`, which `helm test` runs."""

from __future__ import annotations

from pathlib import Path

import pytest

from raftkv.cli.framework.failures import CommandError
from raftkv.client import Client
from tests.e2e.statefulset.support import StatefulSet
from tests.support.cli import run_raising


def test_it_fails_unless_it_reads_its_key_back_and_leaves_nothing(
    tmp_path: Path, capfd: pytest.CaptureFixture[str], monkeypatch: pytest.MonkeyPatch
) -> None:
    with StatefulSet(tmp_path, 1, tls=True, password="hunter2") as cluster:
        cluster.scale(1)
        cluster.wait_ready()
        (tmp_path / "password").write_text("hunter2\n")
        files = cluster.tls_files
        command = ["statefulset", "check", f"--endpoints={cluster.client_url(0)}", "--command-timeout=60s"]
        command += [f"--cacert={files['ca']}", f"--cert={files['cert']}", f"--key={files['key']}"]
        command += ["--user=root", f"--password-file={tmp_path / 'password'}"]
        assert run_raising(*command) == 0
        assert "read it back" in capfd.readouterr().out
        with monkeypatch.context() as patch:
            patch.setattr(Client, "get", lambda *_: None)
            with pytest.raises(CommandError, match="was not read back"):
                run_raising(*command)
        with cluster.client() as client:
            assert client.count(prefix="") == 0


def test_it_fails_for_a_member_that_is_down_but_not_for_a_pod_that_is_gone(tmp_path: Path) -> None:
    with StatefulSet(tmp_path, 3) as cluster:
        cluster.scale(3)
        cluster.members()
        assert run_raising("statefulset", "check", *cluster.flags(range(5)), "--command-timeout=60s") == 0
        cluster.stop(2)
        with pytest.raises(CommandError, match=f"{cluster.client_url(2)} does not serve"):
            run_raising("statefulset", "check", *cluster.flags(range(3)))
