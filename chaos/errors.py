"""Errors that make a run impossible. A violation of a rule is a verdict, not an error."""


class CannotRunError(Exception):
    """Something that a run needs is missing or broken. The message says how to fix it."""
