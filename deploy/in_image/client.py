"""Runs a command of cluster.sh in a member's container: `client.py PORTS etcdctl|raftkv|status ARGUMENT...`.

PORTS has a line for each member: its name, and its port on the host.
"""

from __future__ import annotations

import os
import re
import sys
from collections.abc import Mapping, Sequence
from contextlib import suppress
from typing import Final

_ON_THE_HOST: Final = re.compile(r"(?<![^=,/])(?:127\.0\.0\.1|localhost):(\d+)(?=/?(,|$))")


def in_network(words: Sequence[str], members: Mapping[str, str]) -> list[str]:
    """Replaces the members' endpoints on the host with those that work in a container. `members`: by their port."""

    def endpoint(found: re.Match[str]) -> str:
        return f"{members[found[1]]}:2379" if found[1] in members else found[0]

    result = list(words)
    for at, word in enumerate(words):
        if word == "--":  # keys and values follow
            break
        if word.startswith("--endpoints=") or (at and words[at - 1] == "--endpoints"):
            result[at] = _ON_THE_HOST.sub(endpoint, word)
    return result


def log_in_as_root() -> None:
    """If the member has the file with root's password. Through the environment, so that it is on no command line."""
    file = os.environ.get("ETCD_INITIAL_ROOT_PASSWORD_FILE", "")
    with suppress(OSError, ValueError), open(file, encoding="utf-8-sig") as opened:
        os.environ.setdefault("ETCDCTL_USER", "root:" + opened.readline().removesuffix("\n"))


if __name__ == "__main__":
    ports, command, *arguments = sys.argv[1:]
    by_port = {port: name for name, _, port in (line.partition(" ") for line in ports.splitlines())}
    if command == "status" and not any(each.startswith("--user") for each in arguments):
        log_in_as_root()
    program = ["raftkv", "status"] if command == "status" else [command]
    os.execvp(program[0], [*program, *in_network(arguments, by_port)])
