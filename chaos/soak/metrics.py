"""Reads the metrics of a member or of the backup service."""

from __future__ import annotations

import asyncio
import http.client
from contextlib import closing
from typing import Final

from prometheus_client.parser import text_string_to_metric_families

_TIMEOUT_S: Final = 30.0


class Metrics:
    def __init__(self, text: str) -> None:
        self._samples = [each for family in text_string_to_metric_families(text) for each in family.samples]

    def total(self, name: str, **labels: str) -> int | None:
        """The sum of the series that have these labels. None if there is none, which must not pass for zero."""
        found = [each.value for each in self._samples if each.name == name and labels.items() <= each.labels.items()]
        return round(sum(found)) if found else None


async def scrape(address: str) -> Metrics:
    """Empty if the process does not respond."""
    return await asyncio.to_thread(_scrape, address)


def _scrape(address: str) -> Metrics:
    try:
        with closing(http.client.HTTPConnection(address, timeout=_TIMEOUT_S)) as connection:
            connection.request("GET", "/metrics")
            response = connection.getresponse()
            return Metrics(response.read().decode() if response.status == http.HTTPStatus.OK else "")
    except (OSError, http.client.HTTPException):
        return Metrics("")
