"""How long the client pauses before it tries again."""

from typing import Final

MIN_BACKOFF_S: Final = 0.02
MAX_BACKOFF_S: Final = 0.5
"""Between two rounds in which no member responded, and between connection attempts. It is short, so that a restarted
member is found quickly."""
