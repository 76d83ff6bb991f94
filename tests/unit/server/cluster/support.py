"""Stand-ins for the links to peers."""

from __future__ import annotations


class FakeLink:
    def __init__(self, peer_id: int, up_since_s: float | None, priority: int = 0) -> None:
        self.peer_id = peer_id
        self.up_since_s = up_since_s
        self.refused_s = float("-inf")
        self.says_it_leads: bool | None = None
        self.reaches: tuple[int, ...] | None = None
        self.can_lead = self.is_mutual = self.up
        self.pins = False
        self.min_rtt_s = 0.0
        self.leader_priority = priority
        self.dials = 0

    @property
    def up(self) -> bool:
        return self.up_since_s is not None

    def connect_now(self) -> None:
        self.dials += 1

    def ask_for_leader(self) -> None: ...


class FakeLinks(list[FakeLink]):
    def get(self, member_id: int) -> FakeLink | None:
        return next((each for each in self if each.peer_id == member_id), None)

    def connected_since(self, member_id: int) -> float | None:
        return self.get(member_id).up_since_s
