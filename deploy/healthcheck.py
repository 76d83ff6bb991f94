"""Checks the health of the member in this container: `healthcheck.py /livez`. Exit code 0 means healthy.

Finds the member's address as the member did: from the container's command, its environment and its configuration file.
"""

import os
import site
import sys
from http.client import HTTPConnection, HTTPException
from pathlib import Path

TIMEOUT_S = 9.0
_LOOPBACK = {"0.0.0.0": "127.0.0.1", "::": "::1"}


def member_flags(command: list[str]) -> list[str]:
    """The words after `serve` or `etcd` in a command, which may start with an init or an interpreter."""
    at = next((at for at, word in enumerate(command) if os.path.basename(word) in ("serve", "etcd")), len(command))
    return command[at + 1 :]


def problem_of(page: str, flags: list[str]) -> str:
    """Why the check fails; empty if the member is healthy."""
    from raftkv.config import load
    from raftkv.errors import StartError

    try:
        config = load(flags, os.environ)
    except StartError as error:
        return str(error)
    urls = (*config.listen_metrics_urls, *config.listen_client_http_urls, *config.listen_client_urls)
    url = next((each for each in urls if each.scheme == "http"), None)
    if url is None:
        return "the health check needs an http:// URL in --listen-metrics-urls"
    connection = HTTPConnection(_LOOPBACK.get(url.host, url.host), url.port, timeout=TIMEOUT_S)
    try:
        connection.request("GET", page)
        response = connection.getresponse()
        body = response.read(4096).decode(errors="replace")
    except (OSError, HTTPException) as failure:
        return f"{url}{page}: {failure}"
    finally:
        connection.close()
    return "" if response.status == 200 else f"{url}{page}: {response.status} {' '.join(body.split())}"


if __name__ == "__main__":
    site.main()  # Compose files run this with -S
    command = os.fsdecode(Path("/proc/1/cmdline").read_bytes()).split("\0")[:-1]
    sys.exit(problem_of(sys.argv[1], member_flags(command)) or 0)
