"""The network between members: connections, the gRPC service on the peer URLs, and snapshot transfers.

It checks the identity of every member that connects. Messages may be lost: sending never blocks, and a message that
cannot be sent now is dropped and reported. What a message means is decided by the Raft core.
"""

from raftkv.server.transport.callers import Callers
from raftkv.server.transport.directories import KnownDirectories
from raftkv.server.transport.link import Link
from raftkv.server.transport.links import Links
from raftkv.server.transport.protocol import TEXT_NOT_LEADER, Identity
from raftkv.server.transport.service import PeerService
from raftkv.server.transport.snapshot_fetch import fetch_snapshot
from raftkv.server.transport.snapshot_server import SnapshotServer

__all__ = [
    "TEXT_NOT_LEADER",
    "Callers",
    "Identity",
    "KnownDirectories",
    "Link",
    "Links",
    "PeerService",
    "SnapshotServer",
    "fetch_snapshot",
]
