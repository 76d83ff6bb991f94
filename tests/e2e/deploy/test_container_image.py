"""deploy/Dockerfile and its lock files: versions are pinned and match the project. test_images.py runs the result."""

from __future__ import annotations

import re
import tomllib
from pathlib import Path
from typing import Final

import pytest
from packaging.requirements import Requirement
from packaging.utils import canonicalize_name

TOP: Final = Path(__file__).parents[3]
DEPLOY: Final = TOP / "deploy"
_PIN: Final = re.compile(r"^([a-z0-9.-]+)==(\S+) \\$")


def instructions() -> list[tuple[str, str]]:
    text = re.sub(r"^#.*\n", "", (DEPLOY / "Dockerfile").read_text(), flags=re.MULTILINE).replace("\\\n", " ")
    return [(word, rest.strip()) for word, _, rest in (line.partition(" ") for line in text.splitlines()) if word]


def pins(lock: str) -> dict[str, str]:
    """Package -> version. Every one has hashes; none names an index."""
    found: dict[str, str] = {}
    hashes: dict[str, int] = {}
    for line in (DEPLOY / lock).read_text().splitlines():
        pin = _PIN.match(line)
        if pin:
            found[pin[1]] = pin[2]
            hashes[pin[1]] = 0
        elif line.startswith("    --hash=sha256:"):
            hashes[list(found)[-1]] += 1
        else:
            assert not line or line.lstrip().startswith("#"), f"{lock}: {line}"
    assert all(hashes.values()), hashes
    return found


@pytest.mark.parametrize(
    ("lock", "table", "key"),
    [("requirements.lock", "project", "dependencies"), ("requirements-build.lock", "build-system", "requires")],
)
def test_lock_file_satisfies_pyproject(lock: str, table: str, key: str) -> None:
    pinned = pins(lock)
    wanted = [Requirement(text) for text in tomllib.loads((TOP / "pyproject.toml").read_text())[table][key]]
    assert wanted
    for each in wanted:
        version = pinned.get(canonicalize_name(each.name))
        assert version is not None, f"{each} is not in deploy/{lock}: run `make lock`"
        assert version in each.specifier, f"deploy/{lock} has {each.name} {version}: run `make lock`"


def test_the_image_has_the_optional_dependencies() -> None:
    pinned = pins("requirements.lock")
    extras = tomllib.loads((TOP / "pyproject.toml").read_text())["project"]["optional-dependencies"]
    for each in map(Requirement, extras["s3"] + extras["encryption"] + extras["grpcio"]):
        assert pinned[each.name] in each.specifier


def test_the_base_is_pinned_and_nothing_is_fetched_unchecked() -> None:
    bases = [rest for word, rest in instructions() if word == "ARG" and rest.startswith("BASE=")]
    assert bases == ["BASE=python:3.15-slim-bookworm"]
    assert {rest.split()[0] for word, rest in instructions() if word == "FROM"} == {"${BASE}", "pip", "runtime"}
    installs = [
        step for word, rest in instructions() if word == "RUN" for step in rest.split("&&") if " install " in step
    ]
    for step in (step for step in installs if "pip" in step):
        assert "--require-hashes" in step or "--no-index" in step, step


def test_build_context_has_only_the_copied_files() -> None:
    """The ignore file lets in what COPY takes from the checkout: no .git, no .venv, no data and no keys."""
    rules = (DEPLOY / "Dockerfile.dockerignore").read_text().splitlines()
    rules = [rule for rule in rules if rule and not rule.startswith("#")]
    assert rules[0] == "*"
    let_in = {rule[1:] for rule in rules if rule.startswith("!")}
    copied = {
        source
        for word, rest in instructions()
        if word == "COPY" and "--from" not in rest
        for source in [part for part in rest.split() if not part.startswith("--")][:-1]
    }
    assert copied == let_in
    assert all((TOP / source).exists() for source in copied)
