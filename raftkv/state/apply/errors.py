"""Why a log entry's request is refused, apart from the errors of `mvcc`, `lease`, `membership` and `auth`.

    ApplyError
    ├── NoSpaceAlarm      a NOSPACE alarm is active in the cluster
    └── CorruptAlarm      a CORRUPT alarm is active in the cluster

A refusal is a result: it is the same on every member, and the request has changed nothing. MalformedEntry and errors of
the disk are not results: they stop the member.
"""


class ApplyError(Exception):
    """A request was refused and has changed nothing."""


class NoSpaceAlarm(ApplyError):
    pass


class CorruptAlarm(ApplyError):
    pass


class ResponseTooLarge(Exception):
    """The request succeeded, but this member does not build its response. Unlike a refusal, this is a local result."""

    def __init__(self, limit_bytes: int, revision: int) -> None:
        super().__init__(limit_bytes, revision)
        self.limit_bytes = limit_bytes
        self.revision = revision


class MalformedEntry(Exception):
    """A committed entry cannot be read. It is damaged, or a newer version wrote it. The member must stop."""
