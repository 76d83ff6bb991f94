"""What a client holds in this process and on the server."""

import os
import threading
import urllib.request
from pathlib import Path


def connections_to(endpoint: str) -> set[str]:
    """The inodes of this process's TCP connections to that port. Earlier tests may have left some."""
    ours = set()
    for descriptor in Path("/proc/self/fd").iterdir():
        try:
            ours.add(os.readlink(descriptor))
        except OSError:
            continue  # closed meanwhile
    port = f":{int(endpoint.rpartition(':')[2]):04X}"
    rows = [line.split() for line in Path("/proc/self/net/tcp").read_text().splitlines()[1:]]
    return {row[9] for row in rows if row[2].endswith(port) and f"socket:[{row[9]}]" in ours}


def client_threads() -> set[threading.Thread]:
    return {each for each in threading.enumerate() if each.name.startswith("raftkv-")}


def watchers(endpoint: str) -> int:
    """The number of watchers on the server."""
    opener = urllib.request.build_opener(urllib.request.ProxyHandler({}))
    with opener.open(f"http://{endpoint}/metrics", timeout=60) as response:
        page = response.read().decode()
    return int(float(page.split("\netcd_debugging_mvcc_watcher_total ")[1].split()[0]))
