"""Classifies and explains the errors of boto3. They have no common base: an odd response may even raise KeyError."""

from __future__ import annotations

import re
import ssl
from collections.abc import Iterable
from typing import Final, NamedTuple
from urllib.parse import urlsplit

import botocore.exceptions as boto
import urllib3.exceptions

from raftkv.tools.backup.errors import TargetError, TargetForbidden, TargetFull

_NETWORK: Final = (boto.ConnectionError, boto.HTTPClientError, boto.IncompleteReadError, urllib3.exceptions.HTTPError)
_TRANSIENT_STATUSES: Final = (408, 429, 500, 502, 503, 504)
_TRANSIENT_CODES: Final = ("InternalError", "RequestTimeout", "ServiceUnavailable", "SlowDown")
_REGION: Final = "Set AWS_REGION to the bucket's region"
_HINTS: Final = {
    "AccessDenied": "The credentials need permission to list, read, write and delete there",
    "AuthorizationHeaderMalformed": _REGION,
    "ExpiredToken": "Renew AWS_SESSION_TOKEN, or use a role",
    "IllegalLocationConstraintException": _REGION,
    "InvalidAccessKeyId": "Check AWS_ACCESS_KEY_ID, and AWS_ENDPOINT_URL if the server is not Amazon's",
    "InvalidBucketName": "Check the bucket's name in s3://BUCKET/PREFIX",
    "NoSuchBucket": "Create the bucket, or check its name and AWS_ENDPOINT_URL",
    "PermanentRedirect": _REGION,
    "RequestTimeTooSkewed": "Correct this machine's clock",
    "SignatureDoesNotMatch": "Check AWS_SECRET_ACCESS_KEY",
}
_ADDRESS: Final = "Check that AWS_ENDPOINT_URL is the scheme, host and port of the S3 API, and any proxy in between"
_MAX_TEXT_CHARS: Final = 300


class Failure(NamedTuple):
    text: str
    hint: str = ""
    code: str = ""
    is_transient: bool = False
    """The server is overloaded or restarting."""
    is_network: bool = False
    """No complete response arrived."""

    def error(self, doing: str, secrets: Iterable[str]) -> TargetError:
        """In one line, and without secrets: a server may quote the key that it rejects."""
        text = " ".join("".join(each if each.isprintable() else " " for each in self.text).split())
        text = re.sub(r"//\S*@", "//***@", text)  # the password of a proxy
        for secret in secrets:
            text = re.sub(rf"(?<!\w){re.escape(secret)}(?!\w)", "***", text)
        is_full = self.code.endswith(("QuotaExceeded", "StorageFull"))  # Ceph and MinIO; Amazon's S3 is never full
        is_forbidden = self.code in ("AccessDenied", "InvalidObjectState")
        kind = TargetFull if is_full else TargetForbidden if is_forbidden else TargetError
        return kind(f"cannot {doing}: {text[:_MAX_TEXT_CHARS]}", self.hint)


def unexpected(body: bytes, expected: str) -> Exception:
    """The error for a response that has a successful status, but is an error page, for example."""
    code = re.search(rb"<Code>([\w.]+)</Code>", body)
    details = {"Code": code[1].decode() if code else "", "Message": f"it sent something other than {expected}"}
    error: Exception = boto.ClientError({"Error": details, "ResponseMetadata": {"HTTPStatusCode": 200}}, "")
    return error


def failure_of(error: BaseException) -> Failure:
    if isinstance(error, boto.ClientError):
        status, details = error.response["ResponseMetadata"]["HTTPStatusCode"], error.response.get("Error", {})
        code, message = (details.get("Code") or "").removeprefix(str(status)), details.get("Message") or ""
        server = "STS" if error.operation_name == "AssumeRoleWithWebIdentity" else "the server"
        text = f"{server} responded with {status} {code}" + (message and f" ({message.rstrip('. ')})")
        is_transient = code in _TRANSIENT_CODES or (status in _TRANSIENT_STATUSES and code not in _HINTS)
        return Failure(text, _HINTS.get(code, _ADDRESS if status < 400 else ""), code, is_transient)
    if isinstance(error, boto.NoCredentialsError | boto.CredentialRetrievalError | boto.MetadataRetrievalError):
        hint = "Check that this instance or container has a role, and reaches the service that issues its credentials"
        return Failure(f"the role has no credentials: {error}", hint, is_network=True)
    if not isinstance(error, _NETWORK):
        return Failure(f"{type(error).__name__}: {error}")
    server = urlsplit(getattr(error, "kwargs", {}).get("endpoint_url") or "").netloc or "the server"
    server = "the proxy" if isinstance(error, boto.ProxyConnectionError) else server
    error = _innermost(error)
    if isinstance(error, ssl.SSLCertVerificationError):
        hint = "It must be valid for that name, and it or its CA must be in AWS_CA_BUNDLE or the system's trust store"
        return Failure(f"the certificate of {server} is not trusted ({error.verify_message.rstrip('.')})", hint)
    return Failure(f"the connection to {server} failed: {str(error).rstrip('.')}", _ADDRESS, is_network=True)


def _innermost(error: BaseException) -> BaseException:
    """The outer errors only repeat the URL."""
    wrapped = (getattr(error, "kwargs", {}).get("error"), error.__cause__, *error.args)
    return next((_innermost(each) for each in wrapped if isinstance(each, BaseException)), error)
