"""raftkv posing as a release with a newer store format: `newer_raftkv.py serve ...`.

It reports at least format 2 to its peers, whichever format it writes.
"""

import sys

from raftkv.server.transport import snapshot_fetch, snapshot_server
from raftkv.storage.backend import SCHEMA_VERSION

if __name__ == "__main__":
    for module in (snapshot_server, snapshot_fetch):
        module.SCHEMA_VERSION = max(SCHEMA_VERSION, 2)  # type: ignore[attr-defined, misc]
    from raftkv.cli.main import run

    raise SystemExit(run(sys.argv[1:]))
