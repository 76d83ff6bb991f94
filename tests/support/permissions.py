"""Runs commands with file permissions enforced, even if root runs the tests."""

from __future__ import annotations

import os
from typing import Final

_FILES_OF_OTHERS: Final = "-dac_override,-dac_read_search"
UNPRIVILEGED: Final = (
    ("setpriv", f"--bounding-set={_FILES_OF_OTHERS}", f"--inh-caps={_FILES_OF_OTHERS}") if os.geteuid() == 0 else ()
)
"""A command prefix that drops root's capabilities to bypass file modes. Empty for other users."""
