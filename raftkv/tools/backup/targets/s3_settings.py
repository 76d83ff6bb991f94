"""The AWS_* variables, cleaned and checked before obstore sees them.

Kubernetes Secrets and env files deliver values with a trailing newline, with quotes, or empty. obstore takes them as
they are, and panics on one that does not fit into a URL or an HTTP header. No message here shows a value: it may be a
secret in the wrong variable.
"""

from __future__ import annotations

import base64
import hashlib
import ipaddress
import logging
import re
import ssl
from collections.abc import Mapping
from itertools import chain
from pathlib import Path
from typing import Final, NamedTuple
from urllib.parse import urlsplit

from raftkv.config.env_files import client_value
from raftkv.tools.backup.errors import BackupError

_log = logging.getLogger(__name__)

_KEYS: Final = ("AWS_ACCESS_KEY_ID", "AWS_SECRET_ACCESS_KEY")
_TOKENS: Final = ("AWS_SESSION_TOKEN", "AWS_TOKEN")
_SECRETS: Final = (*_KEYS, *_TOKENS, "AWS_SSE_CUSTOMER_KEY_BASE64")
_IN_HEADERS: Final = (*_SECRETS, "AWS_SSE_KMS_KEY_ID")
_WEB_IDENTITY: Final = ("AWS_ROLE_ARN", "AWS_WEB_IDENTITY_TOKEN_FILE")
_POD_IDENTITY: Final = ("AWS_CONTAINER_CREDENTIALS_FULL_URI", "AWS_CONTAINER_AUTHORIZATION_TOKEN_FILE")
_TASK_ROLE: Final = ("AWS_CONTAINER_CREDENTIALS_RELATIVE_URI",)
_SOURCES: Final = (_KEYS, _WEB_IDENTITY, _TASK_ROLE, _POD_IDENTITY)
"""Of credentials, in the order of the AWS SDKs."""
_S3_ENDPOINTS: Final = ("AWS_ENDPOINT_URL_S3", "AWS_ENDPOINT_URL", "AWS_ENDPOINT")
_STS_ENDPOINTS: Final = ("AWS_ENDPOINT_URL_STS", "AWS_STS_ENDPOINT", "AWS_ENDPOINT_URL")
_METADATA_ENDPOINTS: Final = ("AWS_EC2_METADATA_SERVICE_ENDPOINT", "AWS_METADATA_ENDPOINT")
_REGIONS: Final = ("AWS_REGION", "AWS_DEFAULT_REGION")
_FOR_SIGNING: Final = {*chain(*_SOURCES), *_TOKENS, *_REGIONS, "AWS_ENDPOINT_URL_STS", "AWS_METADATA_ENDPOINT"}
_ENCRYPTIONS: Final = ("AES256", "aws:kms", "aws:kms:dsse", "sse-c")
_URL: Final = re.compile(r"https?://([\w.-]+|\[[0-9a-f:.]+\])(:\d+)?(/[\w.~%/:@+=-]*)?", re.IGNORECASE | re.ASCII)


class Settings(NamedTuple):
    variables: dict[str, str]
    """For obstore, in place of the AWS_* variables of this process."""
    ca_bundle: bytes | None

    @property
    def is_plain_http(self) -> bool:
        return self.variables.get("AWS_ENDPOINT_URL", "").lower().startswith("http://")

    @property
    def puts_bucket_in_host(self) -> bool:
        """An endpoint is used as it is."""
        return self._is_virtual_hosted and "AWS_ENDPOINT_URL" not in self.variables

    @property
    def _is_virtual_hosted(self) -> bool:
        return self.variables.get("AWS_VIRTUAL_HOSTED_STYLE_REQUEST", "").lower() in ("1", "true", "on", "yes", "y")

    def signing(self, bucket: str, query: str) -> dict[str, str]:
        """The configuration of a store that presigns the bucket's URL with this query. obstore signs no query but that
        of the endpoint, and the # cuts off the path that it appends."""
        host = f"{bucket}." if self._is_virtual_hosted else ""
        url = self.variables.get("AWS_ENDPOINT_URL", f"https://{host}s3.{self.variables['AWS_REGION']}.amazonaws.com")
        url += "" if self._is_virtual_hosted else f"/{bucket}"
        config = {name.lower(): value for name, value in self.variables.items() if name in _FOR_SIGNING}
        return config | {"aws_endpoint_url_s3": f"{url}?{query}#", "aws_virtual_hosted_style_request": "true"}

    @property
    def customer_key_headers(self) -> dict[str, str]:
        """For SSE-C. None with a role: obstore would also send them to the service that issues its credentials."""
        key = self.variables.get("AWS_SSE_CUSTOMER_KEY_BASE64")
        if not key or self.variables.get("AWS_SERVER_SIDE_ENCRYPTION") != "sse-c" or _KEYS[0] not in self.variables:
            return {}
        digest = hashlib.md5(base64.b64decode(key), usedforsecurity=False).digest()
        values = {"algorithm": "AES256", "key": key, "key-md5": base64.b64encode(digest).decode()}
        return {f"x-amz-server-side-encryption-customer-{name}": value for name, value in values.items()}

    @property
    def secrets(self) -> list[str]:
        return [self.variables[name] for name in _SECRETS if name in self.variables]


def read_settings(environ: Mapping[str, str]) -> Settings:
    """Raises BackupError."""
    given = aws_variables(environ)
    for name in _IN_HEADERS:
        if not re.fullmatch("[ -~]*", given.get(name, "")):
            raise BackupError(f"{name} contains a line break or a non-ASCII character", "Set it to the value alone")
    _check_server_side_encryption(given)
    # obstore has its own order of precedence, so it gets each setting under one name.
    aliases = {*_S3_ENDPOINTS, *_STS_ENDPOINTS, *_METADATA_ENDPOINTS, *_REGIONS, *_TOKENS}
    aliases.update(name for source in _SOURCES for name in source)
    variables = {name: value for name, value in given.items() if name not in aliases}
    variables |= _credentials(given)
    variables |= {"AWS_REGION": _region(given), "AWS_ENDPOINT_URL": _url(given, _S3_ENDPOINTS)}
    variables["AWS_METADATA_ENDPOINT"] = _url(given, _METADATA_ENDPOINTS)
    return Settings({name: value for name, value in variables.items() if value}, _ca_bundle(given))


def aws_variables(environ: Mapping[str, str]) -> dict[str, str]:
    """Cleaned, and without the empty ones."""
    values = {name: _cleaned(client_value(name, text)) for name, text in environ.items() if name.startswith("AWS_")}
    return {name: value for name, value in values.items() if value}


def _cleaned(value: str) -> str:
    """`docker run --env-file` and `kubectl create secret --from-env-file` keep quotes; Windows editors add a BOM."""
    value = value.removeprefix("\ufeff").strip()
    if len(value) >= 2 and value[0] == value[-1] and value[0] in "'\"":
        return value[1:-1].strip()
    return value


def _first(given: Mapping[str, str], names: tuple[str, ...]) -> str | None:
    return next((name for name in names if name in given), None)


def _credentials(given: Mapping[str, str]) -> dict[str, str]:
    """The variables of one source. With an incomplete one obstore would silently use the role of the machine."""
    source = next((each for each in _SOURCES if _first(given, each)), None)
    if source is None:
        # Opt-in: outside of EC2 that address does not respond, and forgotten keys would look like a network failure.
        if given.get("AWS_EC2_METADATA_DISABLED", "").lower() == "false":
            return {}
        raise BackupError(
            f"{' and '.join(_KEYS)} are not set, and neither is a role",
            "Set them, or AWS_EC2_METADATA_DISABLED=false to use the role of this EC2 instance (docs/operations/s3.md)",
        )
    for name in source:
        if name not in given:
            raise BackupError(f"{name} is not set, but {_first(given, source)} is", "Set both, or neither")
        if name.endswith("_FILE"):
            _read(given, name)
    found = {name: given[name] for name in source}
    if source is _KEYS and (token := _first(given, _TOKENS)):
        found["AWS_SESSION_TOKEN"] = given[token]
    elif source is _POD_IDENTITY:
        found[source[0]] = _url(given, source[:1])
    elif source is _WEB_IDENTITY:
        found["AWS_ENDPOINT_URL_STS"] = sts = _url(given, _STS_ENDPOINTS)
        if sts.lower().startswith("http://"):
            raise BackupError("a web identity token is only sent over HTTPS", "Set AWS_ENDPOINT_URL_STS=https://...")
    return found


def _region(given: Mapping[str, str]) -> str:
    name = _first(given, _REGIONS)
    if name is None:
        return "us-east-1"
    if not re.fullmatch(r"[\w.:-]+", given[name], re.ASCII):
        raise BackupError(f"{name} is not a region name", f"For example: {name}=eu-central-1")
    return given[name]


def _url(given: Mapping[str, str], names: tuple[str, ...]) -> str:
    """The first of these that is set; empty if none is."""
    name = _first(given, names)
    if name is None:
        return ""
    if not _is_url(given[name]):
        why = "" if "://" in given[name] else ": it does not begin with https:// or http://"
        raise BackupError(f"{name} is not a URL{why}", f"Use {name}=https://HOST or https://HOST:PORT")
    return given[name].rstrip("/")


def _is_url(text: str) -> bool:
    if not _URL.fullmatch(text):
        return False
    try:
        url = urlsplit(text)
        host = url.hostname or ""
        host.encode("ascii").decode("idna")
        if re.search(r"(^|\.)(\d+|0x[0-9a-f]*)\.?$", host):  # URL parsers treat such a name as an IP address
            ipaddress.ip_address(host)
        return url.port != 0
    except ValueError:
        return False


def _check_server_side_encryption(given: Mapping[str, str]) -> None:
    """obstore ignores a key without its algorithm, so the objects would not be encrypted with it."""
    name = "AWS_SERVER_SIDE_ENCRYPTION"
    algorithm = given.get(name, "")
    if algorithm and algorithm not in _ENCRYPTIONS:
        raise BackupError(f"{name} is not a known algorithm", f"Use one of {', '.join(_ENCRYPTIONS)}")
    for key, needed in (("AWS_SSE_KMS_KEY_ID", "aws:kms"), ("AWS_SSE_CUSTOMER_KEY_BASE64", "sse-c")):
        if key in given and not algorithm.startswith(needed):
            _log.warning("%s has no effect without %s=%s", key, name, needed)


def _ca_bundle(given: Mapping[str, str]) -> bytes | None:
    if "AWS_CA_BUNDLE" not in given:
        return None
    bundle = _read(given, "AWS_CA_BUNDLE").removeprefix(b"\xef\xbb\xbf")
    try:
        ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT).load_verify_locations(cadata=bundle.decode("ascii", "ignore"))
    except (ssl.SSLError, ValueError):
        raise BackupError(
            f"AWS_CA_BUNDLE: {given['AWS_CA_BUNDLE']} is not a file of PEM certificates",
            "Set it to the certificate of the CA",
        ) from None
    return bundle


def _read(given: Mapping[str, str], name: str) -> bytes:
    try:
        return Path(given[name]).read_bytes()
    except OSError as failure:
        raise BackupError(f"the file in {name} cannot be read: {failure.strerror}", "Set it to a path") from None
