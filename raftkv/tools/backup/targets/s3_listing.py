"""Lists a bucket, and rejects a response that is not a whole listing.

obstore takes any XML or HTML with status 200 for a listing, ignores IsTruncated, and follows a repeated token forever.
A restore would then silently end early. It does not show the response either, so here it only signs the URL.
"""

from __future__ import annotations

import re
import ssl
import urllib.request
from collections.abc import Callable, Iterator
from contextlib import suppress
from http import HTTPStatus
from http.client import HTTPException
from ipaddress import ip_address, ip_network
from typing import Final
from urllib.parse import quote, urlencode, urlsplit
from xml.etree import ElementTree

from raftkv.tools.backup.targets.names import is_generation
from raftkv.tools.backup.targets.s3_failures import BadResponse, error_page

_ROOT: Final = re.compile(r"(\{.*\})?List(Bucket|Objects)(V2)?(Result|Response|Output)")
_CONTROL: Final = re.compile(rb"[\x00-\x08\x0b\x0c\x0e-\x1f]|&#(x0*1?[0-9a-f]|0*([12]?\d|3[01]));", re.IGNORECASE)
"""The key of another program may have such a character, although XML forbids it."""
_TRANSIENT: Final = (408, 429, 500, 502, 503, 504)


class NoListing(Exception):
    """No response with status 200 arrived."""


class Lister:
    def __init__(self, prefix: str, sign: Callable[[str], str], ca_bundle: bytes | None, timeout_s: float) -> None:
        """`sign`: returns the bucket's URL with this query, presigned."""
        self._prefix: Final = prefix and f"{prefix}/"
        self._sign: Final = sign
        self._timeout_s: Final = timeout_s
        self._tls: Final = ssl.create_default_context()
        self._tls.verify_flags &= ~ssl.VERIFY_X509_STRICT  # the default since Python 3.13; obstore is not that strict
        if ca_bundle is not None:
            self._tls.load_verify_locations(cadata=ca_bundle.decode("ascii", "ignore"))
        self.has_worked = False

    def paths(self) -> list[str]:
        """Of the objects in the generations, without the prefix. Raises NoListing, BadResponse."""
        found: list[str] = []
        for directory in list(self._listed("{*}CommonPrefixes/{*}Prefix", self._prefix, delimiter="/")):
            if is_generation(directory.removesuffix("/")):
                found += self._listed("{*}Contents/{*}Key", self._prefix + directory)
        return found

    def _listed(self, element: str, prefix: str, **more: str) -> Iterator[str]:
        query, tokens = {"list-type": "2", **({"prefix": prefix} if prefix else {}), **more}, set()
        while True:
            page = _parsed(self._get(self._sign(urlencode(query, quote_via=quote))))
            self.has_worked = True
            yield from ((each.text or "").removeprefix(self._prefix) for each in page.iterfind(element))
            is_truncated = page.findtext("{*}IsTruncated", "").strip().lower()
            token = page.findtext("{*}NextContinuationToken")
            if is_truncated == "false" or not (is_truncated or token):
                return
            if not token or token in tokens:
                raise BadResponse(
                    "the listing is truncated, and has no new continuation token",
                    "Use a server that supports ListObjectsV2, or copy the files to a directory and use that",
                )
            tokens.add(token)
            query["continuation-token"] = token

    def _get(self, url: str) -> bytes:
        opener = urllib.request.OpenerDirector()  # not the default one, which follows redirects
        opener.add_handler(urllib.request.ProxyHandler(_proxies(url)))
        opener.add_handler(urllib.request.HTTPHandler())
        opener.add_handler(urllib.request.HTTPSHandler(context=self._tls))
        opener.add_handler(urllib.request.UnknownHandler())
        try:
            with opener.open(url, timeout=self._timeout_s) as response:
                if response.status in _TRANSIENT:  # it says nothing about presigned URLs
                    raise BadResponse(f"a listing failed with status {response.status}", is_transient=True)
                if response.status != HTTPStatus.OK:
                    raise NoListing(f"status {response.status}")
                return bytes(response.read())
        except (OSError, HTTPException, ValueError) as failure:
            # Other texts may quote the URL, which has the session token, or the password of a proxy.
            cause = getattr(failure, "reason", failure)
            raise NoListing(getattr(cause, "strerror", None) or type(cause).__name__) from None


def _parsed(body: bytes) -> ElementTree.Element:
    with suppress(ElementTree.ParseError, LookupError, ValueError):  # the last two for an unknown encoding
        page = ElementTree.fromstring(_CONTROL.sub(b"?", body).lstrip())
        if _ROOT.fullmatch(page.tag):
            return page
    raise error_page(body, "a listing")


def _proxies(url: str) -> dict[str, str]:
    """Unlike obstore, urllib knows neither ALL_PROXY nor networks in NO_PROXY."""
    proxies = urllib.request.getproxies_environment()
    if "all" in proxies:
        proxies = {"http": proxies["all"], "https": proxies["all"]} | proxies
    for each in proxies.get("no", "").split(","):
        with suppress(ValueError):
            if ip_address(urlsplit(url).hostname or "") in ip_network(each.strip(), strict=False):
                return {}
    return proxies
