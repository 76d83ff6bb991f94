"""Writes deploy/kubernetes from the chart, and the chart's copies of the alert rules and the dashboard.

`make manifests` runs it. With --check it writes nothing, and fails if a file is outdated.
"""

from __future__ import annotations

import re
import subprocess
import sys
from pathlib import Path
from typing import Final

DEPLOY: Final = Path(__file__).resolve().parents[1]
CHART: Final = DEPLOY / "helm" / "raftkv"
MANIFESTS: Final = DEPLOY / "kubernetes"

_HEADER: Final = "# Generated from deploy/helm/raftkv by `make manifests`. Edit a copy.\n"
_SECRETS: Final = ("tls.existingSecret=raftkv-tls", "auth.rbac.existingSecret=raftkv-root")
_PLAIN: Final = """\
# Settings that are the same for all members. Connections without TLS; settings-tls.yaml is the same with TLS.
"""
_TLS: Final = """\
# Use this instead of settings.yaml for TLS with the files of the Secret raftkv-tls (docs/operations/statefulset.md).
# Only for new clusters: members of an existing one would have to learn their new peer URLs first.
"""
_LEFT_OUT: Final = """\
#
# MEMBERS and ETCD_INITIAL_CLUSTER_STATE are left out on purpose. They are patched in (docs/operations/statefulset.md),
# and `kubectl apply` keeps only the keys that its file does not have.
"""
_OF_HELM: Final = r"(# Source|namespace|app\.kubernetes\.io/(instance|managed-by)|helm\.sh/chart): .*"
_SELECTOR: Final = re.compile(
    r"""\b(?P<metric>(?:etcd|raftkv|grpc_server|process|os)_\w+|\w+:[\w:]+|up)\b(?P<brace>\{)?
    | "[^"]*" """,  # so that nothing in a string counts as a metric
    re.VERBOSE,
)


def _replace(text: str, pattern: str, replacement: str = "") -> str:
    changed, count = re.subn(pattern, replacement, text, flags=re.MULTILINE)
    if not count:
        raise SystemExit(f"the chart no longer renders {pattern!r}: adapt {Path(__file__).name}")
    return changed


def _render(template: str, *values: str) -> str:
    """Without a namespace, and without the labels of a release: selectors are immutable, and 0.6.0's had none."""
    command = ["helm", "template", "raftkv", str(CHART), f"--show-only=templates/{template}"]
    command += [f"--set={each}" for each in ("image.tag=VERSION", "auth.rbac.allowNoneAuthentication=true", *values)]
    text = _replace(subprocess.check_output(command, text=True), rf"^ *{_OF_HELM}\n")
    return re.sub(r"(?m)^ *\n", "", text).removeprefix("---\n")


def _settings(introduction: str, *values: str) -> str:
    text = _replace(_render("settings.yaml", *values), r"^  MEMBERS: .*\n")
    return _replace(text, r"\A(#.*\n)+", introduction + _LEFT_OUT)


def _stateful_set() -> str:
    """One file for all cases, since its Secrets are optional. It includes the rights that its pods need."""
    text = _render("statefulset.yaml", *_SECRETS)
    text = _replace(text, r"^  annotations:\n( +raftkv/\w+-hash: .*\n)+")
    text = _replace(text, r"^ +raftkv/(release|settings)-hash: .*\n")
    text = _replace(text, r"optional: false", "optional: true")
    text = _replace(text, r"# With it, the cluster .*", "# If it exists, the cluster requires a login.")
    # All keys, so that a member with a misnamed one stops instead of serving without a password.
    text = _replace(text, r"^ +items: \[\{key: .*\n")
    hint = "# Built from deploy/Dockerfile. Add your registry and your version."
    text = _replace(text, r'^( +)image: "(.*)"', rf"\1{hint}\n\1image: \2")
    return f"{_render('service-account.yaml')}---\n{text}"


def scoped(query: str) -> str:
    """The query for only the jobs that the chart puts in the place of RELEASE_JOBS."""

    def with_jobs(match: re.Match[str]) -> str:
        if not match["metric"]:
            return match[0]
        return f'{match["metric"]}{{job=~"RELEASE_JOBS"{", " if match["brace"] else "}"}'

    return _SELECTOR.sub(with_jobs, query)


def _rules() -> str:
    text = (DEPLOY / "prometheus" / "raftkv.rules.yaml").read_text()
    text = _replace(text, r"\A(#.*\n)+\n")
    # An expression ends before the next line that is indented no further than its key.
    text = re.sub(r"(?m)^( +)expr: .*\n(\1 .*\n)*", lambda match: scoped(match[0]), text)
    return f"# Generated from deploy/prometheus/raftkv.rules.yaml by `make manifests`.\n{text}"


def files() -> dict[Path, str]:
    manifests = {name: _render(name) for name in ("services.yaml", "disruption.yaml", "network-policy.yaml")}
    manifests["settings.yaml"] = _settings(_PLAIN)
    manifests["settings-tls.yaml"] = _settings(_TLS, *_SECRETS)
    manifests["statefulset.yaml"] = _stateful_set()
    # Copies, because Helm warns about a symbolic link at every use.
    return {MANIFESTS / name: _HEADER + text for name, text in manifests.items()} | {
        CHART / "files" / "rules.yaml": _rules(),
        CHART / "files" / "dashboard.json": (DEPLOY / "grafana" / "dashboards" / "raftkv.json").read_text(),
    }


def main(arguments: list[str]) -> None:
    if arguments not in ([], ["--check"]):
        raise SystemExit(__doc__)
    outdated = {path: text for path, text in files().items() if not path.exists() or path.read_text() != text}
    if arguments and outdated:
        names = ", ".join(str(path.relative_to(DEPLOY.parent)) for path in outdated)
        raise SystemExit(f"outdated: {names}. Change their sources instead of them, and run `make manifests`")
    for path, text in outdated.items():
        path.write_text(text)


if __name__ == "__main__":
    main(sys.argv[1:])
