"""Whether this raftkv is compiled. This module is compiled with the others, so its file name shows it."""

from typing import Final

IS_COMPILED: Final = not __file__.endswith(".py")
