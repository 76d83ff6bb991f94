"""Runs `raftkv status FLAG...` in a member's container, as root if the member has the file with root's password.

So the password is on no command line.
"""

import os
import sys
from contextlib import suppress

if __name__ == "__main__":
    flags = sys.argv[1:]
    if not any(each.startswith("--user") for each in flags):
        file = os.environ.get("ETCD_INITIAL_ROOT_PASSWORD_FILE", "")
        with suppress(OSError, ValueError), open(file, encoding="utf-8-sig") as opened:
            os.environ.setdefault("ETCDCTL_USER", "root:" + opened.readline().removesuffix("\n"))
    os.execvp("raftkv", ["raftkv", "status", *flags])
