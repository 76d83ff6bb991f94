"""Serves the files of the console. They hold no data, so they need no login."""

from __future__ import annotations

import json
from functools import partial
from hashlib import sha256
from pathlib import Path
from typing import TYPE_CHECKING, Final

from raftkv.api.http.request import not_found

if TYPE_CHECKING:
    from raftkv.api.http.request import Headers, Page, Request

PATH: Final = "/console"
_TYPES: Final = {
    "html": "text/html; charset=utf-8",
    "css": "text/css; charset=utf-8",
    "js": "text/javascript; charset=utf-8",
    "svg": "image/svg+xml",
}
# No external resources, no inline scripts, and no way to turn a string into markup.
_POLICY: Final = (
    "default-src 'none'; script-src 'self'; style-src 'self'; img-src 'self'; connect-src 'self'; base-uri 'none'; "
    "form-action 'none'; frame-ancestors 'none'; require-trusted-types-for 'script'; trusted-types 'none'"
)
_SECURITY_HEADERS: Final = [
    ("content-security-policy", _POLICY),
    ("x-content-type-options", "nosniff"),
    ("referrer-policy", "same-origin"),  # with no-referrer, some browsers send the Origin null
    ("cache-control", "no-cache"),
]


def console_pages(*, may_write: bool, has_gateway: bool) -> dict[str, Page]:
    """The pages by path. Without the JSON gateway, the console shows only a notice."""
    settings = json.dumps({"may_write": may_write, "has_gateway": has_gateway}).encode()
    pages: dict[str, Page] = {f"{PATH}/settings.json": _page("application/json", settings)}
    for file in (Path(__file__).parent / "static").iterdir():
        kind = _TYPES.get(file.name.rpartition(".")[2])
        if kind is not None:
            pages[f"{PATH}/{file.name}"] = _page(kind, file.read_bytes())
    pages[PATH] = pages.pop(f"{PATH}/index.html")
    pages[f"{PATH}/"] = _redirect
    pages["/"] = _root
    return pages


def _page(kind: str, body: bytes) -> Page:
    tag = f'"{sha256(body).hexdigest()[:16]}"'
    return partial(_serve, tag, [("content-type", kind), ("etag", tag), *_SECURITY_HEADERS], body)


def _serve(tag: str, headers: Headers, body: bytes, request: Request) -> None:
    if request.header("if-none-match") == tag:
        request.respond(304, headers, b"")
    else:
        request.respond(200, headers, body)


def _redirect(request: Request) -> None:
    """The links in the page are relative to its folder, so that it also works behind a proxy with a prefix."""
    request.respond(308, [("location", "../console")], b"")


def _root(request: Request) -> None:
    """Leads a browser to the console. Programs get 404, as from etcd, even those that accept HTML, such as Java's."""
    is_browser = "text/html" in (request.header("accept") or "") and request.header("upgrade-insecure-requests") == "1"
    if is_browser:
        request.respond(302, [("location", "console"), ("cache-control", "no-store")], b"")
    else:
        not_found(request)
