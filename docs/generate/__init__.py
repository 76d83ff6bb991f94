"""Generates the pages of docs/reference that are derived from the source code. `make docs` runs it."""

from collections.abc import Callable, Mapping
from pathlib import Path
from typing import Final

from docs.generate import client_api, configuration, metrics

_REFERENCE: Final = Path(__file__).parents[1] / "reference"

PAGES: Final[Mapping[Path, Callable[[], str]]] = {
    _REFERENCE / "client-api.md": client_api.render,
    _REFERENCE / "configuration.md": configuration.render,
    _REFERENCE / "metrics.md": metrics.render,
}
