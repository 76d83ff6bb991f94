"""Commands that may not read everything, though root runs the tests."""

from __future__ import annotations

import os
from typing import Final

_FILES_OF_OTHERS: Final = "-dac_override,-dac_read_search"
UNPRIVILEGED: Final = (
    ("setpriv", f"--bounding-set={_FILES_OF_OTHERS}", f"--inh-caps={_FILES_OF_OTHERS}") if os.geteuid() == 0 else ()
)
"""Before a command of root's: without the right to files whose mode forbids it. Other users have none anyway."""
