"""The members of a run, and the places for those that join later."""

from __future__ import annotations

from collections.abc import Sequence
from pathlib import Path
from typing import Final

from chaos.harness.launch import Launch
from chaos.harness.member import Member, State, free_ports


class Cluster:
    """Places for members, numbered from 1. The first `size` of them are taken at the start."""

    def __init__(self, size: int, directory: Path, spare: int = 0) -> None:
        """`spare`: places for members that join later."""
        ports = free_ports(2 * (size + spare))
        self.places: Final = tuple(
            Member(number, ports[2 * number - 2], ports[2 * number - 1], directory)
            for number in range(1, size + spare + 1)
        )
        for member in self.places[:size]:
            member.joined = True

    @property
    def members(self) -> list[Member]:
        return [member for member in self.places if member.joined]

    @property
    def names(self) -> list[str]:
        return [member.name for member in self.members]

    def member(self, name: str) -> Member:
        return next(member for member in self.places if member.name == name)

    def free_place(self) -> Member | None:
        """Where a new member can start. None if an earlier change of members was not completed."""
        return next((member for member in self.places if not member.joined), None)

    def others(self, member: Member) -> list[Member]:
        """Also those that may join later, so that their links suffer like the others."""
        return [each for each in self.places if each is not member]

    def start(self, launch: Launch) -> None:
        members = self.members
        for member in members:
            member.prepare(launch.command(member, members, new=True))
        for member in members:
            member.start()

    def look_after(self) -> None:
        for member in self.places:
            member.look_after()

    @property
    def ends(self) -> list[str]:
        """The first message of each member that ended by itself. Later ends usually follow from the first."""
        return [
            member.ends[0] + (f"\nand {len(member.ends) - 1} times again" if len(member.ends) > 1 else "")
            for member in self.places
            if member.ends
        ]

    def revive(self) -> None:
        """Starts or resumes all members that are not running."""
        self.look_after()
        for member in self.members:
            if member.state is State.PAUSED:
                member.resume()
            elif member.state is State.DOWN:
                member.start()

    def stop(self, members: Sequence[Member] | None = None) -> None:
        for member in members or self.places:
            member.stop()
