"""Failures that end a measurement with a message and no traceback."""


class BenchError(Exception):
    """A benchmark cannot do what it was asked to."""


class ServerError(BenchError):
    """A server cannot start, or has exited. The text has the end of its log."""


class LoadError(BenchError):
    """A measurement failed: a server did not respond, or its response was wrong."""
