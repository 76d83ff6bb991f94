"""The command line and the environment of a member."""

from __future__ import annotations

import os
import sys
from collections.abc import Mapping
from pathlib import Path
from typing import Final, NamedTuple

from raftkv.system.member_paths import MemberPaths
from raftkv.system.paths import exists

RUN_MODULE: Final = (sys.executable, "-P", "-m")
"""Without -P, a file such as secrets.py in the working directory would be executed in place of Python's module."""
SERVE: Final = (*RUN_MODULE, "raftkv", "serve")
SETTING_PREFIXES: Final = ("ETCD", "RAFTKV_", "GRPC_")
"""Environment variables with these prefixes would reconfigure a member or a client."""


class MemberConfig(NamedTuple):
    """The identity and the addresses of a member."""

    name: str
    data_dir: Path
    client_url: str
    peer_url: str
    peers: str
    """The value of --initial-cluster; see `initial_cluster`."""
    state: str = ""
    """Either "new" or "existing". Empty: the flag is omitted."""
    token: str = ""
    listen_client_urls: str = ""
    """Defaults to `client_url`."""
    listen_peer_urls: str = ""
    """Defaults to `peer_url`."""

    def flags(self) -> list[str]:
        """The flags for `raftkv serve` or etcd."""
        settings = {
            "name": self.name,
            "data-dir": str(self.data_dir),
            "listen-client-urls": self.listen_client_urls or self.client_url,
            "advertise-client-urls": self.client_url,
            "listen-peer-urls": self.listen_peer_urls or self.peer_url,
            "initial-advertise-peer-urls": self.peer_url,
            "initial-cluster": self.peers,
            "initial-cluster-state": self.state,
            "initial-cluster-token": self.token,
        }
        return [f"--{name}={value}" for name, value in settings.items() if value]

    def restore_flags(self) -> list[str]:
        """The flags with which `snapshot restore` creates this member's data directory."""
        names = ("name", "data-dir", "initial-advertise-peer-urls", "initial-cluster", "initial-cluster-token")
        return [flag for flag in self.flags() if flag.removeprefix("--").partition("=")[0] in names]


def initial_cluster(peer_urls: Mapping[str, str]) -> str:
    """The value of --initial-cluster, from member names and their peer URLs."""
    return ",".join(f"{name}={url}" for name, url in peer_urls.items())


def mark_founder(data_dir: Path) -> None:
    """Lets the first start of a cluster that the caller has just made up skip the search for members with data. Unlike
    a flag, the mark goes with the directory. Does nothing if that exists."""
    if not exists(data_dir):
        paths = MemberPaths(data_dir)
        data_dir.mkdir(0o700, parents=True)
        paths.member.mkdir(0o700)
        paths.founder.touch()


def clean_environment(prefixes: tuple[str, ...] = SETTING_PREFIXES) -> dict[str, str]:
    """This process's environment, without the variables that start with one of the prefixes."""
    return {name: value for name, value in os.environ.items() if not name.startswith(prefixes)}
