"""`python -m tests.e2e.platforms.make_stores` writes the archives of stores with large pages. It needs a C compiler.

LMDB takes the page size of a new file from sysconf, so a preloaded library answers as such a kernel would.
Run it in a checkout of 0.5.0: later releases create stores with 4 KiB pages everywhere.
"""

import os
import subprocess
import tarfile
import tempfile
from pathlib import Path
from random import Random

from raftkv.client import Client
from tests.support.cli import run_cli
from tests.support.processes import RAFTKV, Server

FILE_PAGE_BYTES = {16: 16384, 64: 32768}
"""The kernel's page size in KiB -> that of its stores. LMDB's largest is 32 KiB."""
VALUES = {b"key/%04d" % number: b"%04d" % number * 50 for number in range(400)} | {
    b"large": Random(1).randbytes(1000) * 600  # not compressed at this size, so it has overflow pages
}

_LIBRARY = """
#define _GNU_SOURCE
#include <dlfcn.h>
#include <unistd.h>
long sysconf(int name) {
    return name == _SC_PAGESIZE ? KIB * 1024 : ((long (*)(int))dlsym(RTLD_NEXT, "sysconf"))(name);
}
"""


def archive_of(kib: int) -> Path:
    return Path(__file__).with_name(f"pages-{kib}k.tar.xz")


def make(kib: int, work: Path) -> None:
    library = work / f"pages-{kib}.so"
    subprocess.run(
        ["cc", "-shared", "-fPIC", f"-DKIB={kib}", "-o", library, "-xc", "-"], input=_LIBRARY.encode(), check=True
    )
    os.environ["LD_PRELOAD"] = str(library)
    server = Server(RAFTKV, work).start()
    del os.environ["LD_PRELOAD"]
    try:
        with Client(server.endpoint, timeout=60) as client:
            for key, value in VALUES.items():
                client.put(key, value)
        run_cli(["snapshot", "save", str(work / "saved.db"), f"--endpoints={server.endpoint}"]).check_returncode()
        assert server.terminate() == 0
        with tarfile.open(archive_of(kib), "w:xz") as archive:
            for name in ("data", "saved.db"):
                archive.add(work / name, name)
    finally:
        server.stop()


if __name__ == "__main__":
    for size in FILE_PAGE_BYTES:
        with tempfile.TemporaryDirectory() as directory:
            make(size, Path(directory))
