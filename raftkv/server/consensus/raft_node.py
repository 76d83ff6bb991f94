"""Raft as the rest of a member uses it: proposals, linearizable reads, and messages from peers.

Every input wakes the Ready loop, which does the resulting work. So the parts that call this need not know that loop.
"""

from __future__ import annotations

from typing import TYPE_CHECKING, Final

from raftkv.raft.errors import WalCorrupt
from raftkv.server.errors import Stopped, TooManyRequests
from raftkv.server.hooks import Hook

if TYPE_CHECKING:
    import asyncio

    from raftkv.raft.rawnode import RawNode
    from raftkv.raft.types import Message
    from raftkv.server.callbacks import Context, Finish, Read
    from raftkv.server.consensus.proposals import Proposals
    from raftkv.server.consensus.reads import Reads
    from raftkv.server.lifecycle import Lifecycle
    from raftkv.state.apply.applier import Applier


class RaftNode:
    def __init__(
        self,
        loop: asyncio.AbstractEventLoop,
        lifecycle: Lifecycle,
        core: RawNode,
        proposals: Proposals,
        reads: Reads,
        applier: Applier,
    ) -> None:
        self.loop: Final = loop
        self.lifecycle: Final = lifecycle
        self.core: Final = core
        self.proposals: Final = proposals
        self.reads: Final = reads
        self.member_id: Final = core.status().id
        self._applier = applier
        self._shared_index = 0
        """The end of the log at the last membership change. A former member has no later entry."""
        self.is_awake = False
        """The Ready loop will run in this iteration of the event loop."""
        self.woken: Final[Hook[[]]] = Hook()

    def propose(self, kind: int, message: bytes, finish: Finish[Context], context: Context) -> None:
        """Propose a request for all members to apply; `finish(context, result)` is called later, exactly once. A
        proposal made without a leader waits for one, and one that is lost with a leader is made again."""
        if self.lifecycle.stopped.done():
            finish(context, Stopped())
        elif self.proposals.add(kind, message, finish, context):
            self.wake()
        else:
            finish(context, TooManyRequests())

    def propose_together(self, requests: list[tuple[int, bytes]], finish: Finish[Context], context: Context) -> None:
        """Like `propose`, for one entry of a member that serves no clients yet. `finish` is called for each request."""
        self.proposals.add_together(requests, finish, context)
        self.wake()

    def linearizable(self, read: Read[Context], context: Context) -> None:
        """Call `read(context, None)` when a read of the local store is linearizable, or `read(context, error)`."""
        if self.lifecycle.stopped.done():
            read(context, Stopped())
        elif self.core.is_quorum and self._has_applied_all_acknowledged:
            read(context, None)
        else:
            self.reads.add(read, context)
            self.wake()

    @property
    def _has_applied_all_acknowledged(self) -> bool:
        """In a single-node cluster a write is acknowledged after it is applied, so reads need not wait for a
        defragmentation, a full disk or a long entry. But former members may have acknowledged any entry that they got:
        one of an earlier term, or one that follows their own removal."""
        if self.core.has_applied_all:
            return True
        applier = self._applier
        return self.is_only_member() and applier.term == self.core.term and applier.index >= self._shared_index

    def on_members_changed(self) -> None:
        self._shared_index = self.core.last_index

    def confirm_leadership(self, read: Read[Context], context: Context) -> None:
        """Call `read(context, None)` when a quorum has confirmed this member as leader, or `read(context, error)`.
        Unlike `linearizable` it does not wait until anything is applied, which a defragmentation may delay."""
        if self.lifecycle.stopped.done():
            read(context, Stopped())
        elif self.core.is_quorum:
            read(context, None)
        else:
            self.reads.add_leader_check(read, context)
            self.wake()

    def step(self, message: Message) -> None:
        """Pass a message from a peer to the core. Raises BadMessage."""
        try:
            self.core.step(message)
        except WalCorrupt as error:
            self.lifecycle.fail(error)
        else:
            self.wake()

    def wake(self) -> None:
        """Run the Ready loop soon. Call this after changing the core directly; several calls result in one run."""
        if not self.is_awake:
            self.is_awake = True
            self.loop.call_soon(self._on_woken)

    def _on_woken(self) -> None:
        self.is_awake = False
        self.woken.emit()

    def voters(self) -> tuple[int, ...]:
        """As of the last applied entry."""
        return self._applier.conf_state.voters

    def is_only_member(self) -> bool:
        conf_state = self._applier.conf_state
        return conf_state.voters == (self.member_id,) and not conf_state.learners
