"""The URL of a member's console, as it tells it to its peers."""

from __future__ import annotations

from dataclasses import replace
from typing import TYPE_CHECKING

from raftkv.config.urls import is_wildcard

if TYPE_CHECKING:
    from raftkv.config.model import Config


def advertised_console_url(config: Config) -> str:
    """Empty if there is no console, or its address is unknown. No flag advertises --listen-client-http-urls, so a
    wildcard there stands for the host of the advertised client URL."""
    if config.console == "off" or not config.enable_grpc_gateway:
        return ""
    urls = [url for url in config.advertise_client_urls if not url.is_unix]
    if config.listen_client_http_urls:
        hosts = [url.host for url in urls]
        urls = [
            replace(url, host=host)
            for url in config.listen_client_http_urls
            if not url.is_unix
            for host in (hosts if not url.host or is_wildcard(url) else [url.host])
        ]
    elif config.rpc_server == "grpcio":
        return ""
    return next((f"{url}/console" for url in urls if url.port), "")
