"""Builds the programs of the control plane from Kubernetes' Go module.

The module k8s.io/kubernetes takes some packages from its staging directory, which its published form does not have.
`kubernetes_module` takes the published versions of these packages instead.
"""

from __future__ import annotations

from pathlib import Path
from typing import Final, NamedTuple

from bench.gomodule import Module

VERSION: Final = "1.37.3"
"""Must equal the version in go.mod."""
PROGRAMS: Final = ("kube-apiserver", "kube-controller-manager", "kube-scheduler")
_MAJOR, _MINOR, _ = VERSION.split(".")
_VERSION_OF: Final = "-X k8s.io/component-base/version."
_LINKING: Final = (
    f"-s -w {_VERSION_OF}gitVersion=v{VERSION} {_VERSION_OF}gitMajor={_MAJOR} {_VERSION_OF}gitMinor={_MINOR}"
)
_MODULE: Final = Module(
    "kubernetes",
    VERSION,
    Path(__file__).parent.parent / "kubernetes_module",
    "up to an hour on two cores",
    timeout_s=7200,
    flags=("-trimpath", "-ldflags", _LINKING),
    uses_c=False,
)


class Programs(NamedTuple):
    api_server: Path
    controller_manager: Path
    scheduler: Path


def build() -> Programs:
    """Takes them from the cache if they are there. Raises BuildError."""
    return Programs(*(_MODULE.build(name, f"k8s.io/kubernetes/cmd/{name}") for name in PROGRAMS))
