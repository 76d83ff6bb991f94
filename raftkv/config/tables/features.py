"""The feature gates: the names that --feature-gates accepts."""

from typing import Final

from raftkv.config.settings import FeatureGate

GATES: Final = (
    FeatureGate(
        "CompactHashCheck",
        False,
        "Have the leader compare the members' hashes of each compaction, every --compact-hash-check-time.",
        alias="experimental-compact-hash-check-enabled",
    ),
    FeatureGate(
        "InitialCorruptCheck",
        False,
        "Compare this member's data with its peers' before serving clients. A member always verifies its own store "
        "first, unless this gate is explicitly set to false.",
        alias="experimental-initial-corrupt-check",
    ),
    FeatureGate(
        "LeaseCheckpoint",
        True,
        "Save the remaining TTL of leases that are not being renewed, so that a new leader does not give them their "
        "full TTL again.",
        alias="experimental-enable-lease-checkpoint",
    ),
    FeatureGate(
        "LeaseCheckpointPersist",
        False,
        "Persist the remaining TTL of leases across restarts. Requires LeaseCheckpoint.",
        alias="experimental-enable-lease-checkpoint-persist",
        no_effect="LeaseCheckpoint always persists it",
    ),
    FeatureGate(
        "SetMemberLocalAddr",
        False,
        "Connect to peers from the advertised peer address.",
        no_effect="the kernel chooses the local address of a connection",
    ),
    FeatureGate(
        "StopGRPCServiceOnDefrag",
        False,
        "Stop serving while defragmenting.",
        alias="experimental-stop-grpc-service-on-defrag",
        no_effect="a member keeps serving while it defragments; its writes pause only at the end",
    ),
    FeatureGate(
        "TxnModeWriteWithSharedBuffer",
        True,
        "How etcd reads inside write transactions.",
        stage="beta",
        alias="experimental-txn-mode-write-with-shared-buffer",
        no_effect="raftkv has no read buffer",
    ),
    FeatureGate(
        "FastLeaseKeepAlive",
        True,
        "Renew leases without waiting until all committed entries are applied (etcd 3.7).",
        stage="beta",
        no_effect="a renewal waits for committed entries only if the leader does not know the lease",
    ),
    FeatureGate(
        "PriorityRequest",
        False,
        "Accept lease revocations when other requests are rejected because of overload (etcd 3.7).",
        no_effect="under overload, revocations are rejected like any other request",
    ),
)
