"""The lock file of `make setup` matches pyproject.toml."""

import tomllib
from pathlib import Path

from packaging.requirements import Requirement
from packaging.utils import canonicalize_name

ROOT = Path(__file__).parents[3]


def test_every_requirement_is_pinned_to_a_version_that_it_allows() -> None:
    lines = (ROOT / "deploy" / "requirements-dev.lock").read_text().splitlines()
    pinned = dict(line.split("==") for line in lines if line and not line.startswith("#"))  # so none names an index
    project = tomllib.loads((ROOT / "pyproject.toml").read_text())
    groups = [project["project"]["dependencies"], *project["dependency-groups"].values(), ["pip>=25.3"]]
    for each in (Requirement(text) for group in groups for text in group):
        version = pinned.get(canonicalize_name(each.name))
        assert version, f"{each} is not pinned: run `make lock`"
        assert each.specifier.contains(version, prereleases=True), f"{each} is pinned to {version}: run `make lock`"
