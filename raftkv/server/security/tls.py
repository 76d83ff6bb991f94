"""Turns the TLS settings of a member into contexts for each kind of connection.

There are four: from clients, from other members, to other members, and to the discovery service.
`raftkv.rpc.tls.contexts` loads the files and watches them for changes.
"""

from __future__ import annotations

import asyncio
import logging
from typing import TYPE_CHECKING, Final, NamedTuple

from raftkv.errors import StartError

if TYPE_CHECKING:
    from collections.abc import Callable, Iterable, Sequence
    from pathlib import Path

    from raftkv.config.model import Config, Discovery, TlsFiles
    from raftkv.config.urls import Url
    from raftkv.rpc.tls.contexts import Tls
    from raftkv.rpc.tls.settings import FileNames, TlsSettings

_log = logging.getLogger(__name__)

FILE_CHECK_S: Final = 1.0


class MemberTls(NamedTuple):
    """None: connections of that kind are not encrypted."""

    clients: Tls | None = None
    """For the client URLs, the HTTP URLs and the metrics URLs that are https."""
    peers: Tls | None = None
    """For the peer URLs."""
    to_peers: Tls | None = None
    """For calling other members. None: an https URL is verified with the CAs of this system."""


def load_tls(config: Config) -> MemberTls:
    """Raises StartError for files that cannot be used."""
    client_urls = _client_urls(config)
    clients = _for_clients(config, client_urls) if _any_tls(client_urls) else None
    # A certificate that peers would reject must not be shown to clients either.
    peers = _for_peers(config, clients) if _any_tls(config.listen_peer_urls) else None
    return MemberTls(clients, peers, _to_peers(config, peers or clients))


async def watch_files(tls: MemberTls) -> None:
    """Reload changed files also while nobody connects, so that the log and the metrics describe those on disk."""
    sides = [each for each in tls if each is not None]
    logged = ""
    while sides:
        await asyncio.sleep(FILE_CHECK_S)
        try:
            for each in sides:
                each.current()
        except Exception as failure:  # all members get the same files, so stopping would stop the cluster
            if repr(failure) != logged:
                logged = repr(failure)
                _log.exception("failed to reload TLS files; keeping the previous ones")


def _client_urls(config: Config) -> Sequence[Url]:
    return *config.listen_client_urls, *config.listen_client_http_urls, *config.listen_metrics_urls


def _any_tls(urls: Iterable[Url]) -> bool:
    return any(url.is_tls for url in urls)


def _for_clients(config: Config, urls: Sequence[Url]) -> Tls:
    from raftkv.rpc.tls.contexts import server_tls
    from raftkv.rpc.tls.names import ALPN_HTTP1, ALPN_HTTP2
    from raftkv.rpc.tls.settings import FileNames

    files = config.client_tls
    pair = _own_pair(config, files, "client", urls)
    settings = _settings(config, files, pair, FileNames())._replace(
        wants_client_cert=files.wants_client_cert, alpn=(ALPN_HTTP2, ALPN_HTTP1), usages=("serverAuth",)
    )
    return _load(lambda: server_tls(settings))


def _for_peers(config: Config, beside: Tls | None) -> Tls:
    from raftkv.rpc.tls.contexts import server_tls

    files = config.peer_tls
    settings = _settings(
        config, files, _own_pair(config, files, "peer", config.listen_peer_urls), _peer_names("")
    )._replace(
        wants_client_cert=files.wants_client_cert,
        checks_address=not files.skip_client_san_verification,
        is_peer=True,
        usages=("serverAuth",),
    )
    return _load(lambda: server_tls(settings, beside))


def _to_peers(config: Config, beside: Tls | None) -> Tls | None:
    files = config.peer_tls
    listens = _any_tls(config.listen_peer_urls)
    if not (listens or any(map(_any_tls, (config.initial_advertise_peer_urls, *config.initial_cluster.values())))):
        return None
    from raftkv.rpc.tls.contexts import client_tls

    if files.client_cert_file:
        pair, names = (files.client_cert_file, files.client_key_file), _peer_names("client-")
    elif listens:
        pair, names = _own_pair(config, files, "peer", config.listen_peer_urls), _peer_names("")
    else:
        pair, names = (files.cert_file, files.key_file), _peer_names("")
    settings = _settings(config, files, pair, names)._replace(
        # As in etcd: a member with a self-signed certificate does not know those of the others.
        skips_verification=_is_self_signed(files),
        rechecks_servers=True,
        is_peer=True,
        usages=("clientAuth",),
    )
    return _load(lambda: client_tls(settings, beside))


def to_discovery(discovery: Discovery) -> Tls:
    """For calling the discovery service over https. Raises StartError for files that cannot be used."""
    from raftkv.rpc.tls.contexts import client_tls
    from raftkv.rpc.tls.settings import FileNames, TlsSettings

    settings = TlsSettings(
        discovery.cert_file,
        discovery.key_file,
        ca_file=discovery.cacert_file,
        skips_verification=discovery.insecure_skip_tls_verify,
        usages=("clientAuth",),
        names=FileNames("--discovery-cert", "--discovery-key", "--discovery-cacert", ""),
    )
    return _load(lambda: client_tls(settings))


def _peer_names(which: str) -> FileNames:
    from raftkv.rpc.tls.settings import FileNames

    return FileNames(f"--peer-{which}cert-file", f"--peer-{which}key-file", "--peer-trusted-ca-file", "--peer-crl-file")


def _settings(config: Config, files: TlsFiles, pair: tuple[str, str], names: FileNames) -> TlsSettings:
    from raftkv.rpc.tls.settings import TlsSettings

    return TlsSettings(
        *pair,
        ca_file=files.trusted_ca_file,
        crl_file=files.crl_file,
        allowed_cns=files.allowed_cns,
        allowed_hostnames=files.allowed_hostnames,
        min_version=config.tls_min_version,
        max_version=config.tls_max_version,
        cipher_suites=config.cipher_suites,
        names=names,
    )


def _load(make: Callable[[], Tls]) -> Tls:
    from raftkv.rpc.tls.settings import TlsFilesError

    try:
        return make()
    except TlsFilesError as failure:
        raise StartError(failure.text, failure.hint) from failure


# --- self-signed certificates -----------------------------------------------------------------------------------------

FIXTURES: Final = "fixtures"
"""Directory below the data directory, as in etcd."""
RENEWAL_CHECK_S: Final = 60.0
"""Short, because a corrected clock can make a certificate invalid at any time."""


async def renew_self_signed(config: Config) -> None:
    """Renew the certificates of --auto-tls and --peer-auto-tls while the member runs. They are reloaded like any."""
    sides = (("client", config.client_tls, _client_urls(config)), ("peer", config.peer_tls, config.listen_peer_urls))
    own = {side: _hosts(urls) for side, files, urls in sides if _is_self_signed(files) and _any_tls(urls)}
    while own:
        from raftkv.server.security.self_signed import renew_if_due

        await asyncio.sleep(RENEWAL_CHECK_S)
        for side, hosts in own.items():
            directory = config.data_dir / FIXTURES / side
            await asyncio.to_thread(renew_if_due, directory, hosts, config.self_signed_cert_validity_years)


def _is_self_signed(files: TlsFiles) -> bool:
    return files.auto_tls and not files.cert_file


def _hosts(urls: Sequence[Url]) -> list[str]:
    return sorted({url.host for url in urls if url.is_tls and url.host})


def _own_pair(config: Config, files: TlsFiles, side: str, urls: Sequence[Url]) -> tuple[str, str]:
    """The configured files. With --auto-tls, the self-signed ones, which are generated if there are none."""
    if not _is_self_signed(files):
        return files.cert_file, files.key_file
    from raftkv.server.security.self_signed import keep_self_signed

    directory: Path = config.data_dir / FIXTURES / side
    try:
        return keep_self_signed(directory, _hosts(urls), config.self_signed_cert_validity_years)
    except OSError as failure:
        flag = "--peer-auto-tls" if side == "peer" else "--auto-tls"
        raise StartError(
            f"{flag}: cannot store a certificate in {directory}: {failure.strerror}",
            "Make the data directory writable for this user, or provide certificate files",
        ) from failure
