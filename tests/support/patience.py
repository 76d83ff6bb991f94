"""The limits in real time that tests share. tests/tooling/repository/test_time_limits.py rejects shorter ones."""

from typing import Final

PATIENCE_S: Final = 30
"""The limit on something that should succeed, and takes a second on an idle machine. Tests often run on a busy one."""
EXPIRES_S: Final = 0.2
"""The limit on something that should not happen. A test that needs another value has a constant that ends like this."""
