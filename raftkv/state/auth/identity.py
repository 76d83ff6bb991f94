"""The user that a request comes from."""

from __future__ import annotations

from typing import Final, NamedTuple


class Identity(NamedTuple):
    """A user that was identified by a token or a certificate."""

    user: str
    """Empty if the caller is not authenticated."""
    auth_revision: int
    """The authRevision at that time. If users or roles have changed since, the identity is no longer valid."""


NO_IDENTITY: Final = Identity("", 0)
