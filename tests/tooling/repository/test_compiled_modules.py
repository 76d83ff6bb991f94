"""What `compiling.py` compiles, and which raftkv `compile.sh` runs. Nothing is compiled here."""

import ast
import os
import shutil
import subprocess
from pathlib import Path
from typing import Any, Final

import pytest

TOP: Final = Path(__file__).parents[3]


def constant(name: str) -> Any:
    tree = ast.parse((TOP / "deploy/package/compiling.py").read_text())
    values = (node.value for node in tree.body if isinstance(node, ast.Assign) and ast.unparse(node.targets[0]) == name)
    return ast.literal_eval(next(values))


def test_every_pattern_matches_modules() -> None:
    assert [pattern for pattern in constant("COMPILED") if not list(TOP.glob(pattern))] == []
    assert [name for name in constant("PURE") if not list((TOP / "raftkv").glob(f"**/{name}"))] == []


@pytest.fixture
def checkout(tmp_path: Path) -> Path:
    """A checkout with one module, and a compiled version that prints something else."""
    shutil.copytree(TOP / "deploy/package", tmp_path / "deploy/package")
    for directory, text in (("raftkv", "source"), ("build/compiled/raftkv", "compiled")):
        (tmp_path / directory).mkdir(parents=True)
        (tmp_path / directory / "__init__.py").write_text(f"print({text!r})\n")
    checksum = subprocess.run(
        "find raftkv deploy/package -name '*.py' -type f | LC_ALL=C sort | xargs sha256sum | sha256sum",
        shell=True, cwd=tmp_path, capture_output=True, check=True,
    ).stdout  # fmt: skip
    (tmp_path / "build/compiled/sources").write_bytes(checksum)
    return tmp_path


def imported(checkout: Path, level: str = "") -> tuple[str, str]:
    environment = {name: value for name, value in os.environ.items() if not name.startswith("PYTHON")}
    environment["MYPYC_OPT_LEVEL"] = level
    done = subprocess.run(
        [checkout / "deploy/package/compile.sh", "run", "python3", "-c", "import raftkv"],
        env=environment, cwd=checkout, capture_output=True, text=True, check=True,
    )  # fmt: skip
    return done.stdout.strip(), done.stderr


def test_compiled_modules_run_while_they_are_current(checkout: Path) -> None:
    assert imported(checkout) == ("compiled", "")


def test_sources_run_after_a_change(checkout: Path) -> None:
    (checkout / "raftkv/new.py").write_text("")
    program, stderr = imported(checkout)
    assert program == "source"
    assert "make compiled" in stderr


def test_modules_of_another_optimization_level_do_not_run(checkout: Path) -> None:
    assert imported(checkout, level="0")[0] == "source"
