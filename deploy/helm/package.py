"""Packages the Helm chart, in place of any earlier package: package.py DIRECTORY [REGISTRY]

`make chart` runs it. REGISTRY becomes the package's default for image.registry. The chart's own files stay as they are.
"""

from __future__ import annotations

import re
import shutil
import subprocess
import sys
import tempfile
from pathlib import Path
from typing import Final

ROOT: Final = Path(__file__).resolve().parents[2]
CHART: Final = ROOT / "deploy" / "helm" / "raftkv"

_LABEL: Final = r"[a-zA-Z0-9]+(-+[a-zA-Z0-9]+)*"
_HOST: Final = rf"{_LABEL}(\.{_LABEL})*|\[[0-9a-fA-F:]+\]"
_DIRECTORY: Final = r"[a-z0-9]+(([._]|__|-+)[a-z0-9]+)*"
_REGISTRY: Final = re.compile(rf"({_HOST})(:(?P<port>[0-9]+))?(/{_DIRECTORY})*/?")
_DEFAULT: Final = re.compile(r'^(image:\n(?: .*\n)*?  registry: )""', re.MULTILINE)


def _with_registry(values: str, registry: str) -> str:
    """Edits the text, since a YAML library would drop the comments that `helm show values` prints."""
    match = _REGISTRY.fullmatch(registry)
    if not match or not 0 < int(match["port"] or 1) < 65536:
        raise SystemExit(
            f"REGISTRY={registry!r} cannot begin the name of an image. Give HOST[:PORT][/PATH] with the path in lower "
            "case, and no scheme, login or tag: REGISTRY=registry.example:5000/team"
        )
    changed, count = _DEFAULT.subn(rf'\1"{registry.removesuffix("/")}"', values)
    if count != 1:
        raise SystemExit(f'{CHART / "values.yaml"} has no `registry: ""` under `image` to put REGISTRY in. Restore it')
    return changed


def package(directory: Path, registry: str = "") -> Path:
    with tempfile.TemporaryDirectory() as scratch:
        copy = Path(scratch) / CHART.name
        shutil.copytree(CHART, copy)
        shutil.copy(ROOT / "LICENSE", copy)
        if registry:
            values = copy / "values.yaml"
            values.write_text(_with_registry(values.read_text(), registry))
        if not shutil.which("helm"):
            raise SystemExit("packaging the chart needs helm (Homebrew and Fedora: helm; conda-forge: kubernetes-helm)")
        if subprocess.call(["helm", "package", copy, "--destination", scratch], stdout=subprocess.DEVNULL):
            raise SystemExit(f"helm cannot package {CHART}: fix what it reports above")
        (packaged,) = Path(scratch).glob("*.tgz")
        directory.mkdir(parents=True, exist_ok=True)
        for earlier in directory.glob(f"{CHART.name}-*.tgz"):
            earlier.unlink()
        return Path(shutil.copy(packaged, directory))


def main(arguments: list[str]) -> None:
    if len(arguments) not in (1, 2) or arguments[0].startswith("-"):
        raise SystemExit(__doc__)
    registry = "".join(arguments[1:])
    path = package(Path(arguments[0]), registry)
    source = f"its image is from {registry}" if registry else "without REGISTRY, its users must set image.registry"
    sys.stdout.write(f"{path}: {source}\n")


if __name__ == "__main__":
    main(sys.argv[1:])
