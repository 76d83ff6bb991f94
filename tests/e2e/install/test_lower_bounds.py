"""The oldest versions of our dependencies that pyproject.toml allows pass the tests of the code that uses them."""

import os
import subprocess
import sys
import tomllib
from pathlib import Path

import pytest
from packaging.requirements import Requirement

ROOT = Path(__file__).parents[3]
TESTS = (
    "tests/unit/config",
    "tests/unit/observability/test_exposition.py",
    "tests/unit/rpc/test_header_blocks.py",
    "tests/unit/rpc/test_http1.py",
    "tests/unit/rpc/test_http1_requests.py",
    "tests/unit/rpc/test_http_streams.py",
    "tests/unit/rpc/test_tls_chains.py",
    "tests/unit/rpc/test_tls_files.py",
    "tests/unit/server/bootstrap/test_srv_records.py",
    "tests/unit/server/security",
    "tests/unit/state/mvcc/test_compression.py",
    "tests/contract/test_gateway.py",
    "tests/e2e/cli/test_client_commands.py",
)


@pytest.mark.nightly
@pytest.mark.timeout(900)
@pytest.mark.skipif(sys.version_info >= (3, 12), reason="not applicable: some have wheels only for the oldest Python")
def test_the_lower_bounds_work(tmp_path: Path) -> None:
    listed = map(Requirement, tomllib.loads((ROOT / "pyproject.toml").read_text())["project"]["dependencies"])
    # A requirement for this platform replaces the general one before it.
    wanted = {each.name: each for each in listed if each.marker is None or each.marker.evaluate()}.values()
    oldest = [f"{each.name}=={bound.version}" for each in wanted for bound in each.specifier if bound.operator == ">="]
    target = tmp_path / "oldest"
    install = ("pip", "install", "--quiet", "--only-binary=:all:", f"--target={target}", *oldest)
    test = ("pytest", "-q", "--tb=short", "--hypothesis-profile=quick", f"--basetemp={tmp_path / 'tests'}", *TESTS)
    for command in (install, test):
        environment = os.environ | {"PYTHONPATH": str(target)}
        done = subprocess.run(
            [sys.executable, "-m", *command], cwd=ROOT, env=environment, capture_output=True, text=True, check=False
        )
        assert done.returncode == 0, done.stdout + done.stderr
