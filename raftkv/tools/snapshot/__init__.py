"""Backup, restore and rebuild: the work of command-line tools, which run beside the members."""

import logging
from typing import Final

_PARTS_OF_A_MEMBER: Final = ("raftkv.storage.backend", "raftkv.server", "raftkv.storage.wal")

# These tools have no log. Without a handler Python would write warnings to the terminal, without their fields, between
# what the command itself says.
for _name in _PARTS_OF_A_MEMBER:
    logging.getLogger(_name).addHandler(logging.NullHandler())
