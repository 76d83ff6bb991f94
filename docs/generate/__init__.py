"""Generates the pages that are derived from the source code or from records. `make docs` runs it."""

from collections.abc import Callable, Mapping
from pathlib import Path
from typing import Final

from docs.generate import client_api, configuration, evidence, metrics
from docs.generate.wrapping import wrap

_REFERENCE: Final = Path(__file__).parents[1] / "reference"

PAGES: Final[Mapping[Path, Callable[[], str]]] = {
    _REFERENCE / "client-api.md": lambda: wrap(client_api.render()),
    _REFERENCE / "configuration.md": lambda: wrap(configuration.render()),
    _REFERENCE / "metrics.md": lambda: wrap(metrics.render()),
    evidence.README: evidence.render,
}
