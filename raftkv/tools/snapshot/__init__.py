"""Saving, restoring and converting snapshots, and repairing the data directory of a stopped member."""

import logging
from typing import Final

_SERVER_LOGGERS: Final = ("raftkv.storage.backend", "raftkv.server", "raftkv.storage.wal")

# These tools do not set up logging. Without a handler, Python would print warnings without their fields in the middle
# of the command's output.
for _name in _SERVER_LOGGERS:
    logging.getLogger(_name).addHandler(logging.NullHandler())
