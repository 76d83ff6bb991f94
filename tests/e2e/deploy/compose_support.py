"""The Compose files under deploy/ as Compose reads them: `extends`, override files, `!override`, variables.

It implements only the rules that our files use. Where Compose is installed, a test compares the two.
"""

from __future__ import annotations

import json
import os
import re
import shutil
import subprocess
from collections.abc import Iterable, Mapping
from pathlib import Path
from types import MappingProxyType
from typing import Any, Final, TypeAlias

import pytest
import yaml

DEPLOY: Final = Path(__file__).parents[3] / "deploy"
PROJECTS: Final = {
    "three": ("compose.yaml",),
    "five": ("compose.5.yaml",),
    "tls": ("compose.yaml", "compose.tls.yaml"),
}
"""Name -> the files given with -f."""

Tree: TypeAlias = dict[str, Any]
_VARIABLE: Final = re.compile(r"\$\{(\w+):([-+])([^${}]*)\}")
"""With its default or its replacement. That may hold another variable: the innermost matches first."""


class _Override(list[Any]):
    """A value tagged !override: a list, or the items of a mapping."""


class _Loader(yaml.SafeLoader):
    pass


def _override(loader: _Loader, node: yaml.Node) -> _Override:
    if isinstance(node, yaml.MappingNode):
        return _Override(loader.construct_mapping(node, deep=True).items())
    assert isinstance(node, yaml.SequenceNode)
    return _Override(loader.construct_sequence(node, deep=True))


_Loader.add_constructor("!override", _override)


def with_variables(text: str, given: Mapping[str, str]) -> str:
    """Each variable replaced by what is given, or else by its default."""
    while _VARIABLE.search(text):
        text = _VARIABLE.sub(lambda found: _value(given.get(found[1], ""), found[2], found[3]), text)
    return text


def _value(given: str, operator: str, text: str) -> str:
    return given or text if operator == "-" else given and text


def read(file: str, given: Mapping[str, str] = MappingProxyType({})) -> Tree:
    """One file as it is written, with these variables."""
    text = with_variables((DEPLOY / file).read_text(), given)
    parsed: Tree = yaml.load(text, _Loader)  # a SafeLoader
    return {key: value for key, value in parsed.items() if not key.startswith("x-")}


def project(name: str, given: Mapping[str, str] = MappingProxyType({})) -> Tree:
    """The merged files of a project, with all profiles."""
    return of_files(PROJECTS[name], given)


def of_files(files: Iterable[str], given: Mapping[str, str] = MappingProxyType({})) -> Tree:
    """The same for any files, each overriding those before it."""
    merged: Tree = {}
    files = tuple(files)
    names = [name for file in files if (name := read(file).get("name"))]
    given = {"COMPOSE_PROJECT_NAME": names[-1], **given}
    for file in files:
        tree = read(file, given)
        tree["services"] = {key: _extended(service, given) for key, service in tree["services"].items()}
        merged = _merge(merged, tree, ())
    return merged


def _extended(service: Tree, given: Mapping[str, str]) -> Tree:
    base = service.pop("extends", None)
    if base is None:
        return service
    extended = _extended(read(base["file"], given)["services"][base["service"]], given)
    whole: Tree = _merge(extended, service, ("services", ""))
    return whole


_REPLACED: Final = ("command", "entrypoint", "test", "cap_drop", "cap_add")


def _merge(lower: Any, upper: Any, path: tuple[str, ...]) -> Any:
    if isinstance(upper, _Override):
        return dict(upper) if isinstance(lower, dict) else list(upper)
    if isinstance(lower, dict) and isinstance(upper, dict):
        both = {key: _merge(lower[key], upper[key], (*path, key)) for key in upper if key in lower}
        return {**lower, **upper, **both}
    if isinstance(lower, list) and isinstance(upper, list) and path[-1] not in _REPLACED:
        if path[-1] == "volumes":
            return list({_target(each): each for each in (*lower, *upper)}.values())
        return list(dict.fromkeys((*lower, *upper)))
    return lower if upper is None else upper


def _target(mount: str) -> str:
    return mount.split(":")[1]


def members(tree: Tree) -> dict[str, Tree]:
    return {name: service for name, service in tree["services"].items() if name.startswith("node")}


def number_of(member: str) -> str:
    return member.removeprefix("node")


def aliases(service: Tree, network: str) -> list[str]:
    networks = service["networks"]
    settings = networks[network] if isinstance(networks, dict) else None
    return list((settings or {}).get("aliases", ()))


def image_environment() -> dict[str, str]:
    """The variables with which the image configures a member."""
    text = (DEPLOY / "Dockerfile").read_text().replace("\\\n", "")
    return dict(re.findall(r'(RAFTKV_DEFAULTS)="([^"]*)"', text))


def skip_without_docker() -> None:
    if compose_command() is None:
        pytest.skip("needs Docker with Compose 2.24.4 or newer: there is no `docker compose` (`make smoke` sets it up)")
    if subprocess.run(("docker", "info"), capture_output=True).returncode != 0:
        pytest.skip("needs Docker: `docker info` reaches no daemon")


def compose_command() -> list[str] | None:
    """`docker compose`, if it is installed; it need not have a daemon."""
    if shutil.which("docker") is None:
        return None
    found = subprocess.run(("docker", "compose", "version", "--short"), capture_output=True, text=True)
    return ["docker", "compose"] if found.returncode == 0 else None


def as_compose_reads(
    command: list[str], files: Iterable[str], top: Path = DEPLOY.parent, given: Mapping[str, str] = MappingProxyType({})
) -> Tree:
    """The output of `docker compose config` at the top of a checkout. Raises CalledProcessError if it fails."""
    flags = [word for file in files for word in ("-f", f"deploy/{file}")]
    clean = {key: value for key, value in os.environ.items() if not key.startswith(("RAFTKV_", "COMPOSE_", "MYPYC_"))}
    done = subprocess.run(
        [*command, *flags, "--profile", "*", "config", "--format", "json"],
        capture_output=True,
        text=True,
        check=True,
        cwd=top,
        env={**clean, **given},
    )
    parsed: Tree = json.loads(done.stdout)
    return parsed
