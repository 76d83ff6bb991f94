"""Failures that end a measurement with a message and no traceback."""


class BenchError(Exception):
    """A benchmark cannot run as requested."""


class ServerError(BenchError):
    """A server cannot start, or has exited. The message includes the end of its log."""


class LoadError(BenchError):
    """A measurement failed: a server did not respond, or its response was wrong."""
