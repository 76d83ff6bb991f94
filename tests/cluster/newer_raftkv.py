"""raftkv as a release with a newer format of the store: `newer_raftkv.py serve ...`.

It tells other members format 2, or the present one if that is newer, whatever it writes.
"""

import sys

from raftkv.server.transport import snapshot_fetch, snapshot_server
from raftkv.storage.backend import SCHEMA_VERSION

if __name__ == "__main__":
    for module in (snapshot_server, snapshot_fetch):
        module.SCHEMA_VERSION = max(SCHEMA_VERSION, 2)  # type: ignore[attr-defined, misc]  # a constant, but for this
    from raftkv.cli.main import run

    raise SystemExit(run(sys.argv[1:]))
