"""A boto3 client that is configured by `Settings` alone."""

from __future__ import annotations

import base64
import hashlib
import logging
import os
import socket
import ssl
import urllib.request
from collections.abc import Callable
from contextlib import suppress
from functools import cache, partial
from ipaddress import ip_address, ip_network
from typing import Any, Final
from urllib.parse import quote, urlsplit

import boto3
from botocore import credentials, handlers, utils
from botocore.config import Config
from botocore.httpsession import URLLib3Session
from botocore.session import Session

from raftkv.tools.backup.errors import BackupError
from raftkv.tools.backup.targets.s3_failures import unexpected
from raftkv.tools.backup.targets.s3_settings import Settings

TIMEOUT_S: Final = 60
"""Without any progress."""
_ROLE_TIMEOUT_S: Final = 2
"""The services that issue the credentials of a container or an instance are on the same machine."""
_RESULTS: Final = {
    "ListObjectsV2": b"IsTruncated",
    "CreateMultipartUpload": b"UploadId",
    "CompleteMultipartUpload": b"ETag",
}
"""What the body of a successful response contains."""


class _Connections(URLLib3Session):  # type: ignore[misc]
    """Connections with a given TLS context. boto3 takes only one file of CAs, in place of the system's, and a container
    may have nowhere to write a combined one."""

    def __init__(self, tls: ssl.SSLContext, **options: object) -> None:
        self._tls: Final = tls
        super().__init__(socket_options=[(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)], **options)

    def _get_ssl_context(self) -> ssl.SSLContext:
        return self._tls

    def _setup_ssl_cert(self, *_: object) -> None:
        """It would add the CAs that come with boto3."""


def make_client(settings: Settings, bucket: str) -> Any:
    """It does not retry. Raises BackupError, and the errors of boto3."""
    for library in ("boto3", "botocore", "s3transfer", "urllib3"):
        logging.getLogger(library).setLevel(logging.WARNING)  # their debug lines show tokens and keys
    # Unbound from their variables and files: AWS_DEFAULTS_MODE=auto, for one, would contact the metadata service.
    defaults = {name: (None, None, *rest) for name, (_, _, *rest) in Session.SESSION_VARIABLES.items()}
    session = Session(defaults | dict.fromkeys(("config_file", "credentials_file"), (None, None, os.devnull, None)))
    session.set_default_client_config(
        Config(
            # Only Amazon's regions must fit into a host name. `_prepare` signs for the others.
            region_name="us-east-1" if settings.endpoint else settings.region,
            retries={"total_max_attempts": 1},
            ignore_configured_endpoint_urls=True,
            request_checksum_calculation="when_required",  # many servers reject these checksums
            response_checksum_validation="when_required",
            s3={
                "addressing_style": "virtual" if settings.is_virtual_hosted and not settings.endpoint else "path",
                "us_east_1_regional_endpoint": "regional",
                "payload_signing_enabled": True,
            },
        )
    )
    connections = cache(lambda host: _Connections(settings.tls, proxies=_proxies(host), timeout=TIMEOUT_S))
    session.register("before-send", partial(_send, connections))
    session.register("before-sign.s3", partial(_prepare, settings, bucket))
    for operation in ("PutObject", "CreateMultipartUpload"):  # `upload_fileobj` does not take BucketKeyEnabled
        session.register(f"provide-client-params.s3.{operation}", lambda params, **_: params | settings.encryption)
    session.unregister("before-call.s3", handlers.add_expect_header)  # a round trip for each upload
    session.unregister("before-parameter-build.s3", handlers.validate_bucket_name)  # Ceph has TENANT:BUCKET
    session.register_component("credential_provider", credentials.CredentialResolver([_provider(settings, session)]))
    return boto3.Session(botocore_session=session).client("s3", endpoint_url=settings.endpoint)


def _send(connections: Callable[[str], Any], request: Any, event_name: str, **_: object) -> Any:
    """boto3 would take a proxy's login page with status 200 for an empty result, or for status 500."""
    response, operation = connections(urlsplit(request.url).netloc).send(request), event_name.rpartition(".")[2]
    if response.status_code < 300 and (
        (request.method == "PUT" and "ETag" not in response.headers)
        or (operation in _RESULTS and _RESULTS[operation] not in response.content)
    ):
        raise unexpected(response.content, f"the result of {operation}")
    return response


def _prepare(settings: Settings, bucket: str, request: Any, **_: object) -> None:
    if settings.endpoint:
        request.context["signing"]["region"] = settings.region
        if settings.is_virtual_hosted:  # the endpoint names the bucket
            url, root = urlsplit(request.url), urlsplit(settings.endpoint).path
            path = root + url.path.removeprefix(f"{root}/{quote(bucket, safe='')}")
            request.url = url._replace(path=path or "/").geturl()
    if request.method == "PUT":  # Object Lock demands a checksum, and every server knows this one
        digest = hashlib.md5(request.data.read(), usedforsecurity=False).digest()
        request.data.seek(0)
        request.headers["Content-MD5"] = base64.b64encode(digest).decode()


def _provider(settings: Settings, session: Any) -> Any:
    """Of credentials. Those of a role are kept until shortly before they expire."""
    variables = settings.variables
    if settings.source == "keys":
        names = ("AWS_ACCESS_KEY_ID", "AWS_SECRET_ACCESS_KEY", "AWS_SESSION_TOKEN")
        return credentials.EnvProvider({name: variables[name] for name in names if name in variables})
    if settings.source == "web identity":
        url = settings.url("AWS_ENDPOINT_URL_STS", "AWS_ENDPOINT_URL")
        if url and urlsplit(url).scheme != "https":
            raise BackupError("a web identity token is only sent over HTTPS", "Set AWS_ENDPOINT_URL_STS=https://...")
        role = {
            "role_arn": variables["AWS_ROLE_ARN"],
            "web_identity_token_file": variables["AWS_WEB_IDENTITY_TOKEN_FILE"],
            "role_session_name": variables.get("AWS_ROLE_SESSION_NAME", "WebIdentitySession"),
        }
        sts = partial(session.create_client, region_name=None if url else settings.region, endpoint_url=url)
        return credentials.AssumeRoleWithWebIdentityProvider(
            lambda: {"profiles": {"role": role}}, sts, "role", disable_env_vars=True
        )
    if settings.source == "instance":
        url = settings.url("AWS_EC2_METADATA_SERVICE_ENDPOINT")
        config = {"ec2_metadata_service_endpoint": url, "ec2_metadata_v1_disabled": True}
        fetcher = utils.InstanceMetadataFetcher(_ROLE_TIMEOUT_S, num_attempts=3, env=variables, config=config)
        return credentials.InstanceMetadataProvider(fetcher)
    fetcher = utils.ContainerMetadataFetcher(_Connections(settings.tls, timeout=_ROLE_TIMEOUT_S))
    return credentials.ContainerProvider(variables, fetcher)


def _proxies(host: str) -> dict[str, str]:
    """boto3 knows neither ALL_PROXY nor networks in NO_PROXY, which Kubernetes clusters commonly list."""
    proxies = urllib.request.getproxies_environment()
    if "all" in proxies:
        proxies = {"http": proxies["all"], "https": proxies["all"]} | proxies
    for each in proxies.get("no", "").split(","):
        with suppress(ValueError):
            if ip_address(urlsplit(f"//{host}").hostname or "") in ip_network(each.strip(), strict=False):
                return {}
    return {} if urllib.request.proxy_bypass(host) else proxies
