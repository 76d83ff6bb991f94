"""Describes the Compose files of a project, and compares them with where its data is: `config.py PROJECT`.

Reads the output of `compose config --format json`, followed by what `started_mounts` in started.sh has printed, now or
in an earlier release. Prints lines of a name and its value.
"""

from __future__ import annotations

import json
import re
import sys
from collections.abc import Iterator
from pathlib import PurePosixPath
from typing import Any, Final, NamedTuple

DEFAULT_DATA_DIR: Final = "/var/lib/raftkv"
_BACKUP: Final = "continuous-backup"
"""The service and its volume."""
_PEER_URL: Final = re.compile(r"(https?)://node\d+\.peer\.internal")
_ROOT_PASSWORD: Final = re.compile(r'"(RAFTKV|ETCD)_(INITIAL_)?ROOT_PASSWORD(_FILE)?": "[^"]|-root-password-file')
_JSON_STRING: Final = re.compile(r'"(?:[^"\\]|\\.)*"')


class Data(NamedTuple):
    directory: str
    """In the container."""
    source: str
    """The volume, or the path on the host, that has this directory. Empty if there is none."""


def data_of_members(config: dict[str, Any]) -> dict[str, Data]:
    found = {}
    for name, service in sorted(config["services"].items()):
        if re.fullmatch(r"node\d+", name):
            directory = service.get("environment", {}).get("ETCD_DATA_DIR") or DEFAULT_DATA_DIR
            above = [
                each for each in service.get("volumes", ()) if PurePosixPath(directory).is_relative_to(each["target"])
            ]
            source = max(above, key=lambda each: len(each["target"])).get("source", "") if above else ""
            found[name] = Data(directory, config.get("volumes", {}).get(source, {}).get("name", source))
    return found


def moves(project: str, members: dict[str, Data], started_mounts: str) -> Iterator[str]:
    """How the files now differ from the containers. A file may have been edited, or may lack a variable."""
    for line in filter(None, started_mounts.split("\n")):
        member, directory, mounts = line.split("|", 2)
        if member not in members:
            continue
        directory, new = directory or DEFAULT_DATA_DIR, members[member]
        # Each engine has the host's path in another field, alone or as SOURCE:TARGET:MODE.
        fields = [f"{json.loads(each)}:" for each in _JSON_STRING.findall(mounts)]
        if new.source:
            stays = any(each.startswith(f"{new.source}:") for each in fields)
        else:
            stays = not any(f":{directory}:" in each for each in fields)
        if directory != new.directory:
            yield f"the data of {member} is in {directory}, but ETCD_DATA_DIR is now {new.directory}"
        elif not stays:
            place = new.source or "no volume"
            yield f"the files of {project} now put the data of {member} into {place}, where it is not"


def describe(project: str, text: str) -> dict[str, str]:
    _, end = json.JSONDecoder().raw_decode(text)
    config = json.loads(text[:end].replace("$$", "$"))  # Compose prints a file that it could read again
    services, members = config["services"], data_of_members(config)
    first = services.get("node1", {})
    peer_url = _PEER_URL.search(json.dumps(first))
    sources = [each.source for each in members.values() if each.source]
    backup = {each.get("source") for each in services.get(_BACKUP, {}).get("volumes", ()) if not each.get("read_only")}
    facts = {
        "members": " ".join(members),
        "size": "5" if "node5" in members else "3",
        "peer-scheme": peer_url[1] if peer_url else "",
        "client-scheme": (first.get("environment", {}).get("ETCD_ADVERTISE_CLIENT_URLS") or "").partition(":")[0],
        "root-password": "yes" if _ROOT_PASSWORD.search(json.dumps(first)) else "",
        "context": first.get("build", {}).get("context", ""),
        "data": "\n".join(sources),
        # Only a volume that Compose names is separate for each project.
        "shared": next((each for each in sources if not each.startswith(f"{project}_")), ""),
        "backup-elsewhere": "yes" if backup - {_BACKUP} else "",
        "moved": next(moves(project, members, text[end:]), ""),
    }
    for name, service in services.items():
        facts[f"{name}.image"] = service.get("image", "")
        facts[f"{name}.port"] = next((str(each.get("published", "")) for each in service.get("ports", ())), "")
    return facts


if __name__ == "__main__":
    for key, value in describe(sys.argv[1], sys.stdin.read()).items():
        for each_line in value.splitlines():
            print(key, each_line)
