"""The examples of docs/guide/testing.md work."""

import re
import subprocess
import sys
from pathlib import Path

import pytest

PAGE = Path(__file__).parents[3] / "docs" / "guide" / "testing.md"
EXAMPLES = re.findall(r"^```python\n(.*?)^```", PAGE.read_text(), re.DOTALL | re.MULTILINE)
SCRIPTS = [each for each in EXAMPLES if "raftkv.testing" in each]
TESTS, CONFTEST = (each for each in EXAMPLES if each not in SCRIPTS)


@pytest.mark.parametrize(
    "script", [pytest.param(each, marks=pytest.mark.slow) if "Cluster" in each else each for each in SCRIPTS]
)
def test_scripts(script, tmp_path):
    run("-c", script, cwd=tmp_path)


def test_fixtures(tmp_path):
    (tmp_path / "conftest.py").write_text(CONFTEST)
    (tmp_path / "test_greeting.py").write_text(TESTS)
    run("-m", "pytest", "-p", "no:cacheprovider", cwd=tmp_path)


def run(*arguments, cwd):
    done = subprocess.run([sys.executable, *arguments], cwd=cwd, capture_output=True, text=True, check=False)
    assert done.returncode == 0, done.stdout + done.stderr
