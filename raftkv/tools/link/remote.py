"""Sends a request to a running link."""

from __future__ import annotations

import json
from collections.abc import Sequence
from contextlib import closing
from http import HTTPStatus
from http.client import HTTPConnection, HTTPException
from typing import Any, Final
from urllib.parse import urlencode

from raftkv.config.urls import Url
from raftkv.display.escape import visible_line
from raftkv.errors import StartError, UsageError

_TIMEOUT_S: Final = 20.0


def call(address: Url, verb: str, **parameters: str | Sequence[str]) -> dict[str, Any]:
    """Returns the status of the link after the request. Raises StartError."""
    query = urlencode(parameters, doseq=True, errors="replace")
    try:
        with closing(HTTPConnection(address.host, address.port, timeout=_TIMEOUT_S)) as connection:
            connection.request("GET" if verb == "status" else "POST", f"/{verb}?{query}")
            response = connection.getresponse()
            body = json.load(response)
    except OSError as failure:
        raise StartError(
            f"no link responds at {address.address}: {failure.strerror or failure}",
            "Start one with `raftkv link serve ENDPOINT...`, or pass its control address with --address",
        ) from failure
    except (HTTPException, ValueError):
        body = None
    match body:
        case {"control": _, "counts": _}:
            return dict(body)
        case {"error": str(text)} if response.status != HTTPStatus.NOT_FOUND:
            error = UsageError if response.status == HTTPStatus.BAD_REQUEST else StartError
            raise error(visible_line(text))
    raise StartError(
        f"{address.address} is not the control address of a link",
        "Pass --address with the address that `raftkv link serve` has printed first",
    )
