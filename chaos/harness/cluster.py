"""The members of a run, including spare slots for members that join later."""

from __future__ import annotations

from collections.abc import Iterable
from typing import Final

from chaos.harness.config import ClusterConfig
from chaos.harness.member import Member, State


class Cluster:
    """Slots for members, numbered from 1. The first `size` of them form the initial cluster."""

    def __init__(self, slots: Iterable[Member], size: int) -> None:
        self.slots: Final = tuple(slots)
        for member in self.slots[:size]:
            member.joined = True

    @property
    def members(self) -> list[Member]:
        return [member for member in self.slots if member.joined]

    @property
    def names(self) -> list[str]:
        return [member.name for member in self.members]

    def member(self, name: str) -> Member:
        return next(member for member in self.slots if member.name == name)

    def free_slot(self) -> Member | None:
        """None if an earlier membership change was not completed."""
        return next((member for member in self.slots if not member.joined), None)

    def others(self, member: Member) -> list[Member]:
        """Includes free slots, so that a link fault also affects a member that joins during it."""
        return [each for each in self.slots if each is not member]

    def start(self, config: ClusterConfig) -> None:
        members = self.members
        for member in members:
            member.command = config.command(member, members, new=True)
        for member in members:
            member.start()

    def detect_crashes(self) -> None:
        for member in self.slots:
            member.detect_crash()

    @property
    def crashes(self) -> list[str]:
        """The first crash of each member. Later ones usually follow from it."""
        return [
            member.crashes[0] + (f"\nand {len(member.crashes) - 1} more times" if len(member.crashes) > 1 else "")
            for member in self.slots
            if member.crashes
        ]

    def revive(self) -> None:
        """Starts or resumes all members that are not running."""
        self.detect_crashes()
        for member in self.members:
            if member.state is State.PAUSED:
                member.resume()
            elif member.state is State.DOWN:
                member.start()

    def stop(self) -> None:
        for member in self.slots:
            member.process.stop()
