"""Classifies obstore's exceptions. They have no fields: status, error code and cause are only in their text."""

from __future__ import annotations

import re
from collections.abc import Iterable, Mapping
from html import unescape
from typing import Final, NamedTuple

_TRANSIENT_STATUSES: Final = (408, 429, 500, 502, 503, 504)
_REGION: Final = "Set AWS_REGION to the bucket's region"
_HINTS: Final[Mapping[str, str]] = {
    "AccessDenied": "The credentials need permission to list, read, write and delete there",
    "AuthorizationHeaderMalformed": _REGION,
    "ExpiredToken": "Renew AWS_SESSION_TOKEN, or use a role",
    "IllegalLocationConstraintException": _REGION,
    "InvalidAccessKeyId": "Check AWS_ACCESS_KEY_ID, and AWS_ENDPOINT_URL if the server is not Amazon's",
    "InvalidBucketName": "Check the bucket's name in s3://BUCKET/PREFIX",
    "NoSuchBucket": "Create the bucket, or check its name and AWS_ENDPOINT_URL",
    "RequestTimeTooSkewed": "Correct this machine's clock",
    "SignatureDoesNotMatch": "Check AWS_SECRET_ACCESS_KEY",
}
_MAX_TEXT_CHARS: Final = 300


class Failure(NamedTuple):
    text: str
    """One line without secrets."""
    hint: str = ""
    is_transient: bool = False
    """The server is overloaded or restarting."""
    is_network: bool = False
    """No complete response arrived."""
    is_full: bool = False
    is_unsupported: bool = False
    """The server rejected the form of the request, so another form may succeed."""
    is_missing: bool = False
    """There is no such object."""
    is_partial: bool = False
    """A bulk delete was carried out, except for some objects."""
    is_forbidden: bool = False
    """By a policy, or because the object is archived."""


class BadResponse(Exception):
    """A failure that obstore does not notice."""

    def __init__(self, text: str, hint: str = "", *, is_transient: bool = False) -> None:
        super().__init__(text)
        self.failure: Final = Failure(text, hint, is_transient)


def error_page(body: bytes, expected: str) -> BadResponse:
    """For a response with a successful status."""
    code = _search(r"<Code>([\w.]+)</Code>", body.decode(errors="replace"))
    return BadResponse(
        f"the server reported success, but sent something other than {expected}" + (f" ({code})" if code else ""),
        _HINTS.get(code, "Check that AWS_ENDPOINT_URL is the S3 API, and any proxy in between"),
        is_transient=code in ("InternalError", "ServiceUnavailable", "SlowDown"),
    )


def failure_of(error: BaseException, secrets: Iterable[str]) -> Failure:
    summary, _, debug = str(error).partition("\n\nDebug source:")
    # The query of a request to STS has the web identity token.
    summary = re.sub(r"(https?://[^\s?]*)\?\S*", r"\1", summary)
    found = error.failure if isinstance(error, BadResponse) else _classified(summary, debug)
    text = " ".join("".join(each if each.isprintable() else " " for each in found.text).split())
    for secret in secrets:  # a server may quote the key that it rejects
        text = re.sub(rf"(?<!\w){re.escape(secret)}(?!\w)", "***", text)
    return found._replace(text=text[:_MAX_TEXT_CHARS] or type(error).__name__)


def _classified(summary: str, debug: str) -> Failure:
    server = _search(r"https?://([^/\s]+)", summary) or "the server"
    if status := re.search(r"status code: ((\d{3})[^:]*)", summary):
        code = _search(r"<Code>([\w.]+)</Code>", summary)
        message = unescape(_search(r"<Message>([^<]*)</Message>", summary)).rstrip(". ")
        response = f"{status[2]} {code}" if code else status[1]
        is_unsupported = int(status[2]) in (400, 501) and code not in (*_HINTS, "RequestTimeout")
        # If a part is rejected and the upload cannot be aborted either, obstore reports only the latter.
        is_unsupported |= "performing DELETE" in summary
        return Failure(
            f"{server} responded with {response}" + (f" ({message})" if message else ""),
            _HINTS.get(code, ""),
            is_transient=int(status[2]) in _TRANSIENT_STATUSES or code == "RequestTimeout",
            is_full=code.endswith(("QuotaExceeded", "StorageFull")),  # Ceph and MinIO; Amazon's S3 is never full
            is_unsupported=is_unsupported,
            is_missing=int(status[2]) == 404 and code != "NoSuchBucket",
            is_forbidden=code in ("AccessDenied", "InvalidObjectState"),
        )
    if kept := re.search(r"DeleteObjects request failed for key (.*?): (.*) \(code: ([\w.]+)\)", summary, re.DOTALL):
        return Failure(f"the server kept {kept[1]}: {kept[3]} ({kept[2].rstrip('. ')})", is_partial=True)
    if "redirect without LOCATION" in summary:
        return Failure(f"{server} responded with a redirect (PermanentRedirect): the region is wrong", _REGION)
    if "invalid path" in summary:
        key = _search(r'Path "(.*?)"(?::| contained)', summary)
        return Failure(f"the object key {key!r} cannot be listed", "Delete that object, or use another prefix")
    if "InvalidCertificate" in debug:
        reason = _search(r"InvalidCertificate\W+(?:Other\w*\W+)*(\w+)", debug)
        hint = (
            "It must be valid for that name, and its CA must be in the file AWS_CA_BUNDLE or the system's trust store"
        )
        if reason == "CaUsedAsEndEntity":  # no option of obstore accepts it, except one that accepts every certificate
            hint = (
                "It has CA:TRUE, so AWS_CA_BUNDLE does not help. Give the server a certificate with CA:FALSE, which "
                "may be self-signed (docs/operations/s3.md#a-self-signed-certificate)"
            )
        return Failure(f"the certificate of {server} is not trusted ({reason})", hint)
    if "InvalidContentType" in debug:
        return Failure(f"{server} does not speak TLS", "Check the scheme and the port of AWS_ENDPOINT_URL")
    if "HTTP error" in summary:
        cause = "timed out" if "Timeout" in debug else _search(r'(?:message|error): "([^"]+)"', debug)
        return Failure(
            f"the connection to {server} failed: {cause or 'closed before the response ended'}", is_network=True
        )
    return Failure(summary)


def _search(pattern: str, text: str) -> str:
    match = re.search(pattern, text, re.DOTALL)
    return match[1] if match else ""
