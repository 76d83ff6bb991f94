"""Member and cluster ids, computed as in etcd. The members of a new cluster compute the same ids independently."""

import hashlib
from collections.abc import Iterable


def member_id(peer_urls: Iterable[str], cluster_token: str) -> int:
    """Id of a member of a new cluster: the first 8 bytes of SHA-1 over its sorted peer URLs and the token."""
    return _first_u64("".join(sorted(peer_urls)).encode() + cluster_token.encode())


def added_member_id(peer_urls: Iterable[str], unix_time_s: int) -> int:
    """Id of a member that is added to a running cluster. The time takes the place of the token, so a removed member can
    be added again with the same URLs and gets another id."""
    return member_id(peer_urls, str(unix_time_s))


def successor_id(lost_id: int, *, is_learner: bool = False) -> int:
    """Id of the member that is added in place of a lost one. `is_learner`: it stays a learner."""
    return _first_u64(lost_id.to_bytes(8, "big") + (b"learner" if is_learner else b"voter"))


def replaces_voter(new_id: int, removed_ids: Iterable[int]) -> bool:
    """Whether that member was added in place of a voter, so it must be promoted."""
    return any(successor_id(each) == new_id for each in removed_ids)


def token_id(cluster_token: str) -> int:
    """Lets members compare their tokens without sending them."""
    return member_id((), cluster_token)


def cluster_id(member_ids: Iterable[int]) -> int:
    """The first 8 bytes of SHA-1 over the sorted ids of the first members, 8 bytes each, big endian."""
    return _first_u64(b"".join(each.to_bytes(8, "big") for each in sorted(member_ids)))


def _first_u64(raw: bytes) -> int:
    return int.from_bytes(hashlib.sha1(raw, usedforsecurity=False).digest()[:8], "big")
