"""raftkv under the names of etcd's programs, as in the container image."""

import subprocess
import sysconfig
from pathlib import Path

from tests.support.processes import Program, clean_environment


class EtcdNames:
    """Links to the installed `raftkv` script in `directory`/bin. Commands run in `directory`."""

    def __init__(self, directory: Path) -> None:
        self.directory = directory
        self.bin = directory / "bin"
        self.bin.mkdir()
        for name in ("etcd", "etcdctl", "etcdutl", "raftkv"):
            (self.bin / name).symlink_to(Path(sysconfig.get_path("scripts")) / "raftkv")
        self.etcd = Program("raftkv", (str(self.bin / "etcd"),))

    def environment(self, **variables: str) -> dict[str, str]:
        environ = clean_environment()
        return environ | {"PATH": f"{self.bin}:{environ['PATH']}"} | variables

    def run(self, script: str, **variables: str) -> subprocess.CompletedProcess[str]:
        return subprocess.run(
            ("bash", "-e", "-o", "pipefail", "-c", script),
            cwd=self.directory,
            env=self.environment(**variables),
            stdin=subprocess.DEVNULL,
            capture_output=True,
            text=True,
            timeout=120,
            check=False,
        )

    def output(self, script: str, **variables: str) -> str:
        """The stdout of a script that must succeed."""
        done = self.run(script, **variables)
        assert done.returncode == 0, f"{script}\n{done.stdout}{done.stderr}"
        return done.stdout
