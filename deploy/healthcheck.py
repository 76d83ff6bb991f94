"""Checks the health of this container. Exit code 0 means healthy.

    healthcheck.py /livez           that page of its member. A container that runs something else passes
    healthcheck.py --backup PORT    `raftkv backup run` with --listen-metrics on that port
    healthcheck.py --link PORT      `raftkv link serve` with that control port

Finds the member's address as the member did: from its command, its environment and its configuration file.
"""

import json
import os
import re
import site
import socket
import sys
from contextlib import suppress
from http.client import HTTPConnection, HTTPException
from pathlib import Path
from queue import SimpleQueue
from threading import Thread
from urllib.parse import urlsplit

TIMEOUT_S = 9.0
_LOOPBACK = {"0.0.0.0": "127.0.0.1", "::": "::1"}
_PROGRAMS = ("raftkv", "etcd", "etcdctl", "etcdutl")
_A_SCRIPT = re.compile(r"\.sh( |$)|\b(ba|da)?sh [^-]")
_STARTS_A_MEMBER = re.compile(r"\braftkv +serve\b|(-c|exec|[;&|]) +(\S*/)?etcd( |$)")


class UnhealthyError(Exception):
    """Says why."""


def running_commands() -> list[list[str]]:
    """Of all processes, from process 1 on."""
    commands = []
    for pid in sorted(int(each) for each in os.listdir("/proc") if each.isdigit()):
        with suppress(OSError):  # it has exited
            commands.append(os.fsdecode(Path(f"/proc/{pid}/cmdline").read_bytes()).rstrip("\0").split("\0"))
    return commands


def member_flags(commands: list[list[str]]) -> list[str] | None:
    """The words after `raftkv serve` or `etcd`, which may follow an init or an interpreter. None: it is no member."""
    for command in commands:
        names = [os.path.basename(word) for word in command]
        at = next((at for at, name in enumerate(names) if name in _PROGRAMS), len(names))
        for start in (["etcd"], ["raftkv", "serve"]):
            if names[at : at + len(start)] == start:
                return command[at + len(start) :]
    # A wrapper may be about to start a member, or its member may have exited.
    first = " ".join(commands[0])
    has_data = Path(os.environ.get("ETCD_DATA_DIR") or "/var/lib/raftkv", "member").exists()
    return [] if _A_SCRIPT.search(first) or _STARTS_A_MEMBER.search(first) or has_data else None


def get(host: str, port: int, page: str, url: str) -> str:
    """Raises UnhealthyError, which calls the server `url`."""
    connection = HTTPConnection(_LOOPBACK.get(host, host), port, timeout=TIMEOUT_S)
    try:
        connection.request("GET", page)
        response = connection.getresponse()
        body = response.read(1 << 16).decode(errors="replace")
    except (OSError, HTTPException) as failure:
        raise UnhealthyError(f"{url}{page}: {failure}") from None
    finally:
        connection.close()
    if response.status != 200:
        raise UnhealthyError(f"{url}{page}: {response.status} {' '.join(body.split())}")
    return body


def check_member(page: str, flags: list[str]) -> None:
    """Raises UnhealthyError."""
    from raftkv.config.loader import load
    from raftkv.errors import StartError

    try:
        config = load(flags, os.environ)
    except StartError as error:
        raise UnhealthyError(str(error)) from None
    urls = (*config.listen_metrics_urls, *config.listen_client_http_urls, *config.listen_client_urls)
    url = next((each for each in urls if each.scheme == "http"), None)
    if url is None:
        raise UnhealthyError("the health check needs an http:// URL in --listen-metrics-urls")
    get(url.host, url.port, page, str(url))


def check_backup(port: int) -> None:
    """Raises UnhealthyError. /health alone passes for the first two minutes, even if nothing is saved."""
    get("127.0.0.1", port, "/health", "")
    if not re.search(r"(?m)^raftkv_backup_confirmed_timestamp_seconds [1-9]", get("127.0.0.1", port, "/metrics", "")):
        raise UnhealthyError("the backup has not caught up since its start")


def accepts(url: str) -> bool:
    address = urlsplit(url)
    try:
        socket.create_connection((address.hostname, address.port or 0), TIMEOUT_S).close()
    except OSError:
        return False
    return True


def check_link(port: int) -> None:
    """Raises UnhealthyError. To a test, a link that leads nowhere would look like a fault that works."""
    link = json.loads(get("127.0.0.1", port, "/status", ""))
    if any(faults["cut"] for faults in link["faults"]):
        return
    # All at once, because the name of a member that is down may take seconds to fail.
    results: SimpleQueue[bool] = SimpleQueue()
    for target in link["targets"]:
        Thread(target=lambda url: results.put(accepts(url)), args=(target,), daemon=True).start()
    if not any(results.get() for _ in link["targets"]):
        raise UnhealthyError(f"the link reaches none of {', '.join(link['targets'])}")


def main(arguments: list[str], commands: list[list[str]]) -> str | None:
    """Returns why the check fails."""
    try:
        if arguments[0] == "--backup":
            check_backup(int(arguments[1]))
        elif arguments[0] == "--link":
            check_link(int(arguments[1]))
        elif (flags := member_flags(commands)) is not None:
            site.main()  # Compose files run this with -S
            check_member(arguments[0], flags)
    except UnhealthyError as problem:
        return str(problem)
    return None


if __name__ == "__main__":
    sys.exit(main(sys.argv[1:], running_commands()))
