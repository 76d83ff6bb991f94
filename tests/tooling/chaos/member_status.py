"""What a member says of itself, for tests of what is concluded from it."""

from raftkv.client import Header, Status


def status_of(member_id: int, *, leader: int, applied: int = 1) -> Status:
    """The status of a member in term 5. `applied`: the index of the last entry that it has applied."""
    return Status(
        header=Header(cluster_id=1, member_id=member_id, revision=1, raft_term=5),
        version="3.6.0",
        db_size=0,
        db_size_in_use=0,
        db_size_quota=0,
        leader=leader,
        raft_index=applied,
        raft_applied_index=applied,
        raft_term=5,
        is_learner=False,
        errors=(),
        storage_version="3.6.0",
    )
