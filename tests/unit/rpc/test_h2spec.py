"""Runs h2spec, the conformance tests of HTTP/2 (RFC 7540, 7541), against a member."""

from __future__ import annotations

import subprocess
import xml.etree.ElementTree as ElementTree
from pathlib import Path
from typing import Final

import pytest

from tests.support import go_build
from tests.support.certificates import Authority
from tests.support.endpoints import secure
from tests.support.patience import PATIENCE_S
from tests.support.processes import RAFTKV, Server
from tests.support.secure import credentials

_SOURCES: Final = Path(__file__).parent / "h2spec"
_PACKAGE: Final = "github.com/summerwind/h2spec/cmd/h2spec"
_RUN_LIMIT_S: Final = 200
_STREAMS: Final = 100
"""One case opens one stream more than the server allows, and the default is 2^32."""
_CASES: Final = 146
"""Checked, so that h2spec cannot skip a case unnoticed."""


@pytest.fixture(scope="session")
def h2spec(tmp_path_factory: pytest.TempPathFactory) -> Path:
    program = tmp_path_factory.mktemp("h2spec") / "h2spec"
    return go_build.build("h2spec", _SOURCES, _PACKAGE, program, tmp_path_factory.getbasetemp().parent / "h2spec.lock")


def _server(directory: Path, transport: str) -> Server:
    flags = [f"--max-concurrent-streams={_STREAMS}"]
    if transport == "plain":
        return Server(RAFTKV, directory, flags)
    authority = Authority(directory / "pki")
    # Without a CA for clients, because h2spec has no client certificate.
    pair = authority.server()
    server = Server(RAFTKV, directory, [*flags, f"--cert-file={pair.cert}", f"--key-file={pair.key}"])
    server.client_url = f"https://{server.endpoint}"
    secure(server.endpoint, credentials(authority))
    return server


def _run(h2spec: Path, server: Server, report: Path, transport: str) -> list[ElementTree.Element]:
    command = [str(h2spec), "--strict", "--host=127.0.0.1", f"--port={server.client_port}"]
    command += [f"--timeout={PATIENCE_S}", f"--junit-report={report}"]
    command += ["--max-header-length=14000"]  # five of them must not fit into one frame
    if transport == "tls":
        command += ["--tls", "--insecure"]
    done = subprocess.run(command, capture_output=True, text=True, timeout=_RUN_LIMIT_S, check=False)
    # If one connection fails, h2spec exits without a report.
    assert report.exists(), f"h2spec exited early\n{done.stdout[-2000:]}{done.stderr}\n{server.log_tail()}"
    return [case for suite in ElementTree.parse(report).getroot() for case in suite]


@pytest.mark.parametrize("transport", ["plain", "tls"])
def test_h2spec(h2spec: Path, tmp_path: Path, transport: str) -> None:
    server = _server(tmp_path, transport)
    try:
        server.start()
        cases = _run(h2spec, server, tmp_path / "report.xml", transport)
    finally:
        server.stop()
    assert {case.get("classname"): "".join(case.itertext()).strip() for case in cases if len(case)} == {}
    assert len(cases) == _CASES
