"""What a member tells others and its clients must be true in that moment, even if nothing goes wrong afterwards.

So a seed shows a mistake here without the crash that would make it cost something.
"""

from __future__ import annotations

import shutil
from collections.abc import Callable
from contextlib import AbstractContextManager
from pathlib import Path
from typing import TYPE_CHECKING, Any, Final

from raftkv.raft import Message, MessageType
from raftkv.server.transport.protocol import unseal
from raftkv.storage.backend.space.reservation import SpaceTracker
from raftkv.storage.wal.reader import LogReader
from tests.sim.laws import Broken
from tests.sim.replacement import replaced
from tests.support import store_check

if TYPE_CHECKING:
    from raftkv.server import Node
    from tests.sim.disk import Disk
    from tests.sim.laws import Laws
    from tests.sim.process import Process
    from tests.sim.world import World

_TYPE_AT: Final = 5
"""Offset of the type in a sealed message of Raft."""
_COUNTED: Final = frozenset({MessageType.VOTE_RESP, MessageType.APP_RESP})
_LOG: Final = "member/wal"


class Promises:
    def __init__(self, world: World, laws: Laws, disks: Callable[[str], Disk]) -> None:
        """`disks(name)`: of that machine."""
        self._world = world
        self._laws = laws
        self._disks = disks
        self._readers: dict[tuple[str, bytes], Process] = {}
        """Machine and number of a read that it has forwarded -> the process that did."""

    # --- to other members ---------------------------------------------------------------------------------------------

    def on_message(self, sender: Process, sealed: bytes) -> None:
        # It sends nothing to a member that refuses it. (The message is read last: that takes longest.)
        is_forgetful = self._laws.hold and self._disks(sender.name).is_replaced
        if is_forgetful and sealed[_TYPE_AT] in _COUNTED and not unseal(sealed).reject:
            self._world.complaints.append(f"{sender.name} has lost its disk, and others count on its votes or log")
        if sealed[_TYPE_AT] == MessageType.VOTE_RESP and self._laws.hold:
            message = unseal(sealed)
            if not message.reject:
                with self._world.outside():
                    self._check_vote(sender.name, message)
        elif sealed[_TYPE_AT] == MessageType.READ_INDEX:
            self._check_read(sender, unseal(sealed).context)

    def _check_read(self, sender: Process, number: bytes) -> None:
        """An answer to an earlier read, which may come late, must not be taken for the answer to this one."""
        if self._readers.setdefault((sender.name, number), sender) is not sender:
            self._world.complaints.append(f"{sender.name} has given a read the number of one before its restart")

    def _check_vote(self, sender: str, message: Message) -> None:
        """A vote must be on disk before the candidate learns of it."""
        disk = self._disks(sender)
        files = disk.certain_files(_LOG)
        if files is None:
            return
        copy = disk.root.with_name(f"{sender}-log")
        copy.mkdir()
        try:
            for name, content in files.items():
                (copy / Path(name).name).write_bytes(content)
            reader = LogReader(copy)
            for _ in reader.run():
                pass
            state = reader.contents.hard_state
        finally:
            shutil.rmtree(copy)
        if state.term < message.term or (state.term == message.term and state.vote != message.to):
            self._world.complaints.append(f"{sender} has sent a vote in term {message.term} that is not on its disk")

    # --- to clients ---------------------------------------------------------------------------------------------------

    def watch_reads(self, node: Node) -> None:
        """A linearizable read must see everything that some member had applied when it began."""
        linearizable = node.linearizable

        def checked(read: Callable[[Any, Any], None], context: Any) -> None:
            newest = self._laws.newest

            def confirmed(context: Any, error: Exception | None) -> None:
                if error is None and node.applier.index < newest and self._laws.hold:
                    text = f"{node.config.name} reads at entry {node.applier.index}, but entry {newest} was applied"
                    self._world.complaints.append(text)
                read(context, error)

            linearizable(confirmed, context)

        node.linearizable = checked  # type: ignore[method-assign]

    # --- to itself ----------------------------------------------------------------------------------------------------

    def watch_commits(self) -> AbstractContextManager[None]:
        """A commit must not take more room than was reserved for it. On a full disk that would kill the member."""
        note_end = SpaceTracker.note_end

        def checked(tracker: SpaceTracker, size_bytes: int) -> None:
            took_bytes, reserved_bytes = size_bytes - tracker._size_bytes, tracker._growth(0, 0)
            if tracker._size_bytes and took_bytes > reserved_bytes:
                text = f"a commit took {took_bytes} bytes of new pages, and only {reserved_bytes} were reserved"
                self._world.complaints.append(text)
            note_end(tracker, size_bytes)

        return replaced([(SpaceTracker, "note_end", checked)])

    def check_store(self, node: Node) -> None:
        """After a start the tables of the store must agree."""
        if not self._laws.hold:
            return
        wrong = store_check.check(node.backend.read(), node.store)
        if wrong:
            raise Broken(f"the store of {node.config.name} after its start: {'; '.join(wrong[:3])}")
