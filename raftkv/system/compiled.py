"""Whether this raftkv is compiled. This module is compiled with the others, so its file tells."""

from typing import Final

IS_COMPILED: Final = not __file__.endswith(".py")
