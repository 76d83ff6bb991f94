"""The AWS_* variables, cleaned and checked.

No message here shows a value: it may be a secret in the wrong variable.
"""

from __future__ import annotations

import base64
import re
import ssl
from collections.abc import Mapping
from contextlib import suppress
from pathlib import Path
from typing import Final
from urllib.parse import urlsplit

from raftkv.config.env_files import client_value
from raftkv.config.tidy import tidy
from raftkv.tools.backup.errors import BackupError

_KEYS: Final = ("AWS_ACCESS_KEY_ID", "AWS_SECRET_ACCESS_KEY")
_SECRETS: Final = (*_KEYS, "AWS_SESSION_TOKEN", "AWS_SSE_CUSTOMER_KEY_BASE64")
_SOURCES: Final = {
    "keys": _KEYS,
    "web identity": ("AWS_ROLE_ARN", "AWS_WEB_IDENTITY_TOKEN_FILE"),
    "task": ("AWS_CONTAINER_CREDENTIALS_RELATIVE_URI",),
    "pod": ("AWS_CONTAINER_CREDENTIALS_FULL_URI", "AWS_CONTAINER_AUTHORIZATION_TOKEN_FILE"),
}
"""Of credentials, in the order of the AWS SDKs."""
_TRUE: Final = ("1", "true", "on", "yes", "y")
_ENCRYPTIONS: Final = ("AES256", "aws:kms", "aws:kms:dsse", "sse-c")
_URL: Final = re.compile(r"https?://([\w.-]+|\[[0-9a-f:.]+\])(:\d+)?(/[\w.~%/:@+=-]*)?", re.IGNORECASE | re.ASCII)


class Settings:
    def __init__(self, environ: Mapping[str, str]) -> None:
        """Raises BackupError."""
        cleaned = {name: _cleaned(name, text) for name, text in environ.items() if name.startswith("AWS_")}
        self.variables: Final = {name: value for name, value in cleaned.items() if value}
        for name in (*_SECRETS, "AWS_SSE_KMS_KEY_ID"):
            if not re.fullmatch("[ -~]*", self.variables.get(name, "")):
                raise BackupError(f"{name} contains a line break or a non-ASCII character", "Set it to the value alone")
        self.secrets: Final = [self.variables[name] for name in _SECRETS if name in self.variables]
        self.region: Final = self._region()
        self.endpoint: Final = self.url("AWS_ENDPOINT_URL_S3", "AWS_ENDPOINT_URL", "AWS_ENDPOINT")
        self.is_virtual_hosted: Final = self._is_true("AWS_VIRTUAL_HOSTED_STYLE_REQUEST")
        self.source: Final = self._source()
        """Of the credentials: a key of _SOURCES, or "instance"."""
        self.customer_key: Final = self._customer_key()
        """The parameters of SSE-C, for uploads and downloads."""
        self.encryption: Final = self._encryption()
        """The parameters of SSE-S3 or SSE-KMS, for uploads."""
        self.tls: Final = self._tls()

    def url(self, *names: str) -> str | None:
        """The first of these variables that is set. Raises BackupError."""
        if (name := self._first(*names)) is None:
            return None
        with suppress(ValueError):
            if _URL.fullmatch(self.variables[name]) and urlsplit(self.variables[name]).port != 0:
                return self.variables[name].rstrip("/")
        raise BackupError(f"{name} is not a URL", f"Use {name}=https://HOST or https://HOST:PORT")

    def _first(self, *names: str) -> str | None:
        return next((name for name in names if name in self.variables), None)

    def _is_true(self, name: str) -> bool:
        value = self.variables.get(name, "false").lower()
        if value not in (*_TRUE, "0", "false", "off", "no", "n"):
            raise BackupError(f"{name} is neither true nor false", "Set it to one of them")
        return value in _TRUE

    def _read(self, name: str) -> bytes:
        try:
            return Path(self.variables[name]).read_bytes()
        except OSError as failure:
            raise BackupError(f"the file in {name} cannot be read: {failure.strerror}", "Set it to a path") from None

    def _region(self) -> str:
        if (name := self._first("AWS_REGION", "AWS_DEFAULT_REGION")) is None:
            return "us-east-1"
        if not re.fullmatch(r"[\w.:-]+", self.variables[name], re.ASCII):
            raise BackupError(f"{name} is not a region name", f"For example: {name}=eu-central-1")
        return self.variables[name]

    def _source(self) -> str:
        for source, names in _SOURCES.items():
            if given := self._first(*names):
                for name in names:
                    if name not in self.variables:
                        raise BackupError(f"{name} is not set, but {given} is", "Set both, or neither")
                    if name.endswith("_FILE"):
                        self._read(name)
                return source
        # Opt-in: outside of EC2 that address does not respond, and forgotten keys would look like a network failure.
        if self.variables.get("AWS_EC2_METADATA_DISABLED", "").lower() == "false":
            return "instance"
        raise BackupError(
            f"{' and '.join(_KEYS)} are not set, and neither is a role",
            "Set them, or AWS_EC2_METADATA_DISABLED=false to use the role of this EC2 instance (docs/operations/s3.md)",
        )

    def _customer_key(self) -> dict[str, object]:
        if self.variables.get("AWS_SERVER_SIDE_ENCRYPTION") != "sse-c":
            return {}
        name = "AWS_SSE_CUSTOMER_KEY_BASE64"
        with suppress(ValueError):
            if len(key := base64.b64decode(self.variables.get(name, ""), validate=True)) == 32:
                return {"SSECustomerAlgorithm": "AES256", "SSECustomerKey": key}
        raise BackupError(f"{name} is not a key of 32 bytes in base64", "Make one with: openssl rand -base64 32")

    def _encryption(self) -> dict[str, object]:
        name = "AWS_SERVER_SIDE_ENCRYPTION"
        algorithm = self.variables.get(name, "")
        if algorithm and algorithm not in _ENCRYPTIONS:
            raise BackupError(f"{name} is not a known algorithm", f"Use one of {', '.join(_ENCRYPTIONS)}")
        for key, needed in (("AWS_SSE_KMS_KEY_ID", "aws:kms"), ("AWS_SSE_CUSTOMER_KEY_BASE64", "sse-c")):
            if key in self.variables and not algorithm.startswith(needed):
                raise BackupError(f"{key} is set, but would not encrypt anything", f"Set {name}={needed}, or remove it")
        if algorithm in ("", "sse-c"):
            return {}
        found: dict[str, object] = {"ServerSideEncryption": algorithm}
        if algorithm != "AES256" and "AWS_SSE_KMS_KEY_ID" in self.variables:
            found["SSEKMSKeyId"] = self.variables["AWS_SSE_KMS_KEY_ID"]
        if algorithm != "AES256" and "AWS_SSE_BUCKET_KEY_ENABLED" in self.variables:
            found["BucketKeyEnabled"] = self._is_true("AWS_SSE_BUCKET_KEY_ENABLED")
        return found

    def _tls(self) -> ssl.SSLContext:
        tls = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
        tls.verify_flags |= ssl.VERIFY_X509_PARTIAL_CHAIN  # an intermediate CA is trusted without its root
        tls.load_default_certs()
        if "AWS_CA_BUNDLE" in self.variables:
            try:
                tls.load_verify_locations(cadata=self._read("AWS_CA_BUNDLE").decode("ascii", "ignore"))
            except (ssl.SSLError, ValueError):
                raise BackupError(
                    "the file in AWS_CA_BUNDLE has no PEM certificates", "Set it to the certificate of the CA"
                ) from None
        return tls


def _cleaned(name: str, text: str) -> str:
    """A Secret often ends with a newline, `docker run --env-file` keeps quotes, and Windows editors add a BOM."""
    return tidy(client_value(name, text))
