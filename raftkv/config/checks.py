"""Checks of settings that depend on each other: one small function for each rule.

A check rejects values, or adds a notice where etcd only warns. Protection that would not be in force is always
rejected. A check reads no files and resolves no names: `bootstrap` has those that do.
"""

from __future__ import annotations

import re
from collections.abc import Callable, Mapping
from contextlib import suppress
from itertools import chain
from typing import Any, Final

from raftkv.config import protection
from raftkv.config.durations import parse_duration
from raftkv.config.inputs import Given, Inputs, Notice
from raftkv.config.kinds import parse_list
from raftkv.config.settings import MIB, SECOND_NS
from raftkv.config.tables import SETTINGS
from raftkv.config.urls import Url, is_wildcard, join_urls, listen_problem
from raftkv.errors import ConfigError
from raftkv.system.cipher_suites import OBSOLETE_SUITES, OPENSSL_NAMES, openssl_list, unknown_suites

MAX_ELECTION_MS: Final = 50_000
LARGE_REQUEST_BYTES: Final = 10 * MIB
LARGE_QUOTA_BYTES: Final = 8 * 1024 * MIB
MAX_BCRYPT_COST: Final = 31

MAX_QUOTA_BYTES: Final = 64 << 40
"""A process cannot map a larger file, which also holds free pages that the quota does not count. A larger quota
therefore means no quota: some operators set the maximum integer for that."""

LISTEN_FLAGS: Final = (
    "listen-client-urls",
    "listen-client-http-urls",
    "listen-metrics-urls",
    "listen-peer-urls",
)
ADVERTISE_FLAGS: Final = ("advertise-client-urls", "initial-advertise-peer-urls")


class CheckContext:
    """The state that the checks work on: the inputs, the effective values, and the problems and notices found."""

    __slots__ = ("_inputs", "given", "values")

    def __init__(self, values: Mapping[str, Any], inputs: Inputs) -> None:
        self.values = values
        self.given: Mapping[str, Given] = inputs.values
        self._inputs = inputs

    def notice(self, text: str, **fields: object) -> None:
        self._inputs.notices.append(Notice(text, fields))

    def reject(self, text: str, hint: str, *settings: str) -> None:
        """`settings`: the settings involved, in addition to the flags that the text names."""
        self._inputs.problems.add(ConfigError(text, hint), *settings)

    def note_no_effect(self, name: str, why: str) -> None:
        self._inputs.no_effect[name] = why

    def asking(self, *names: str) -> list[str]:
        """Those of the settings that ask for protection."""
        return [name for name in names if name in self.given and protection.is_stricter(name, self.given[name].value)]

    def reject_protection(self, names: list[str], why: str, remedy: str, *involved: str) -> None:
        """If there are `names`, rejects these settings because they would not protect."""
        if names:
            origins = [self.given[name].origin for name in names]
            spellings = ", ".join(origin.rpartition(" ")[2] for origin in origins)
            hint = f"{remedy}. To run without this protection, remove {spellings}."
            self.reject(f"{origins[0]} asks for protection, but {why}", hint, *names, *involved)


def check_all(context: CheckContext) -> None:
    """Adds a problem for every violated rule."""
    for check in CHECKS:
        check(context)


def _statuses(context: CheckContext) -> None:
    """No setting is ignored silently: an unsupported one is rejected, and a notice lists those without effect."""
    for name, given in context.given.items():
        setting = SETTINGS[name]
        if given.value == setting.default_value():
            continue
        if setting.unsupported:
            text = f"{given.origin} needs {setting.unsupported}, which raftkv does not support"
            context.reject(text, f"Instead, {setting.deprecated}.", name)
        if setting.no_effect:
            context.note_no_effect(name, setting.no_effect)


def _unused_options(context: CheckContext) -> None:
    """Reports settings that only tune a feature which is disabled."""
    values = context.values
    retention, token = (
        context.given[name].value if name in context.given else ""
        for name in ("auto-compaction-retention", "auth-token")
    )
    if values["auto-compaction"] is None and retention.strip("0.hms"):
        context.notice(
            "automatic compaction is off, because revision mode needs a number of revisions and not a duration",
            retention=retention,
            instead="--auto-compaction-mode=periodic",
        )
    if values["auth-token"].kind == "simple" and "=" in token:
        context.notice("simple tokens have no options; ignoring them", instead="--auth-token-ttl")
    tracing = [name for name in SETTINGS if name.startswith("distributed-tracing-")]
    for name, is_used, why in (
        ("discovery-srv-name", values["discovery-srv"], "--discovery-srv is not set"),
        ("log-rotation-config-json", values["enable-log-rotation"], "--enable-log-rotation is off"),
        ("audit-log-rotation-config-json", values["audit-log"], "--audit-log is not set"),
        *((name, values["enable-distributed-tracing"], "--enable-distributed-tracing is off") for name in tracing),
        ("auto-compaction-mode", values["auto-compaction"], "automatic compaction is off"),
        ("auth-token-ttl", values["auth-token"].kind == "simple", "jwt tokens use the ttl option of --auth-token"),
    ):
        given = context.given.get(name)
        if given is not None and not is_used and given.value != SETTINGS[name].default_value():
            context.note_no_effect(name, why)


def _encoding(context: CheckContext) -> None:
    """These values go into protobuf strings. Python represents each byte that is not valid UTF-8 as a surrogate."""
    for name in ("name", "initial-cluster-token", "initial-cluster"):
        given = context.given.get(name)
        if given is not None and any("\udc80" <= character <= "\udcff" for character in given.value):
            context.reject(f"--{name} is not valid UTF-8", "Save its source file as UTF-8, or use only ASCII.")


def _timing(context: CheckContext) -> None:
    heartbeat_ms = context.values["heartbeat-interval"]
    election_ms = context.values["election-timeout"]
    if heartbeat_ms <= 0:
        context.reject(f"--heartbeat-interval is {heartbeat_ms} ms", "It must be greater than 0; the default is 100.")
    elif election_ms < 5 * heartbeat_ms:
        context.reject(
            f"--election-timeout ({election_ms} ms) is less than 5 times --heartbeat-interval "
            f"({heartbeat_ms} ms): a single lost heartbeat could start an election",
            f"Set it to {5 * heartbeat_ms} or more; 10 heartbeat intervals is typical.",
        )
    if election_ms > MAX_ELECTION_MS:
        context.reject(
            f"--election-timeout ({election_ms} ms) is more than {MAX_ELECTION_MS} ms: a cluster without a "
            "leader would be down for too long",
            f"Set it to {MAX_ELECTION_MS} or less.",
        )


def _listen_hosts(context: CheckContext) -> None:
    for flag in LISTEN_FLAGS:
        for url in context.values[flag]:
            problem = listen_problem(url)
            if problem is not None:
                context.reject(
                    f"--{flag}: {problem}",
                    "Listen on the address of an interface (0.0.0.0 for all) and put the name into the "
                    "--advertise-* or --initial-advertise-* URLs.",
                )
    for flag in ("listen-client-urls", "listen-peer-urls"):
        if not context.values[flag]:
            context.reject(f"--{flag} is empty", "Specify at least one URL to listen on.")


def _advertise_hosts(context: CheckContext) -> None:
    is_missing = "listen-client-urls" in context.given and "advertise-client-urls" not in context.given
    if is_missing and "config-file" in context.given:  # etcd checks this only for flags
        urls = join_urls(context.values["advertise-client-urls"])
        context.notice("advertise-client-urls is not set, so clients are given the default address", urls=urls)
    elif is_missing:
        urls = join_urls(context.values["listen-client-urls"])
        context.reject(
            "--listen-client-urls is given without --advertise-client-urls, so clients would be given the "
            "default address",
            f"Add --advertise-client-urls with the URLs that clients can reach, for example {urls}.",
        )
    for flag in ADVERTISE_FLAGS:
        urls = context.values[flag]
        if not urls:
            context.reject(f"--{flag} is empty", "Specify the URLs at which others can reach this member.")
        for url in urls:
            if not url.is_unix and not url.host:
                context.reject(f"--{flag}: URL {str(url)!r} has no host", "Use http://host:port.")
            if is_wildcard(url):
                context.notice(
                    "advertised URL has a wildcard address, which other hosts cannot reach",
                    flag=f"--{flag}",
                    url=str(url),
                )


_BOOTSTRAP_FLAGS: Final = ("initial-cluster", "discovery-endpoints", "discovery-srv")


def _single_bootstrap_source(context: CheckContext) -> None:
    """Only one setting may define the members, and discovery settings must be complete."""
    chosen = [flag for flag in _BOOTSTRAP_FLAGS if flag in context.given and context.given[flag].value]
    if len(chosen) > 1:
        names = " and ".join(context.given[flag].origin for flag in chosen)
        context.reject(f"{names} both define the members of the cluster", "Use only one of them.", *chosen)
    values = context.values
    service = values["discovery-config"]
    if service is not None:
        if bool(service.token) != bool(service.endpoints):
            context.reject("--discovery-token and --discovery-endpoints must be set together", "Set both.")
        if values["initial-cluster-state"] == "existing":
            context.reject(
                "--discovery-endpoints is for a new cluster, but --initial-cluster-state is existing",
                "List the members in --initial-cluster, as printed by `raftkv member add`.",
            )
        if bool(service.cert_file) != bool(service.key_file):
            context.reject("--discovery-cert and --discovery-key must be set together", "Set both.")
        if bool(service.user) != bool(service.password):
            context.reject("--discovery-user and --discovery-password must be set together", "Set both.")


def _duplicate_urls(context: CheckContext) -> None:
    owners: dict[Url, str] = {}
    for name, urls in context.values["initial-cluster"].items():
        for url in urls:
            if url in owners:
                context.reject(
                    f"--initial-cluster assigns {url} to both {owners[url]!r} and {name!r}",
                    "Give every member its own peer URL.",
                )
            owners[url] = name


def _tls_pairs(context: CheckContext) -> None:
    values = context.values
    for side, listen_flags, tls in (
        ("", LISTEN_FLAGS[:3], values["client-tls"]),
        ("peer-", LISTEN_FLAGS[3:], values["peer-tls"]),
    ):
        if bool(tls.cert_file) != bool(tls.key_file):
            context.reject(f"--{side}cert-file and --{side}key-file must be set together", "Set both.")
        if bool(tls.client_cert_file) != bool(tls.client_key_file):
            context.reject(
                f"--{side}client-cert-file and --{side}client-key-file must be set together",
                "Set both.",
            )
        if tls.allowed_cns and tls.allowed_hostnames:
            context.reject(
                f"--{side}cert-allowed-cn and --{side}cert-allowed-hostname are mutually exclusive", "Set only one."
            )
        urls = [url for flag in listen_flags for url in values[flag]]
        secure = [url for url in urls if url.is_tls]
        if secure and tls.is_empty:
            hint = f"Set --{side}cert-file and --{side}key-file, or --{side}auto-tls."
            if secure[0] in values["listen-metrics-urls"]:  # in etcd's words
                hint = "A client TLS key/cert (--cert-file, --key-file) must be provided for metrics secure url."
            context.reject(
                f"{secure[0]} uses TLS, but no certificate is configured",
                hint,
                *(flag for flag in listen_flags if secure[0] in values[flag]),
            )
        # Metrics URLs are excluded: they serve health probes, which rarely have a certificate.
        plain = [url for flag in listen_flags if "metrics" not in flag for url in values[flag] if not url.is_tls]
        if secure and plain and tls.wants_client_cert:
            context.notice(
                "clients can connect without a certificate through an http URL, although https URLs require one",
                url=str(plain[0]),
            )


def _has_tls(context: CheckContext, *flags: str) -> bool:
    return any(url.is_tls for flag in flags for url in context.values[flag])


def _tls_for_clients(context: CheckContext) -> None:
    """An http URL beside an https one is allowed, for a migration or for local clients, if it is not just a default."""
    given = context.given.get("listen-client-urls")
    is_listed = given is not None and not given.origin.endswith("RAFTKV_DEFAULTS")
    if _has_tls(context, "listen-client-urls") or (is_listed and _has_tls(context, "listen-client-http-urls")):
        _client_certificates(context, "", protection.CLIENT_LIMITS)
        return
    unused: tuple[str, ...] = (*protection.CLIENT_AUTH, *protection.CLIENT_LIMITS)
    if not _has_tls(context, "listen-metrics-urls"):
        unused += protection.CLIENT_CERTIFICATE
    _reject_without_tls(context, unused, "listen-client-urls", "--advertise-client-urls")


def _tls_for_peers(context: CheckContext) -> None:
    values = context.values
    if _has_tls(context, "listen-peer-urls"):
        _client_certificates(context, "peer-", protection.PEER_LIMITS)
        if values["peer-tls"].auto_tls and not values["peer-tls"].cert_file:
            context.reject_protection(
                context.asking("peer-trusted-ca-file"),
                "with --peer-auto-tls a member does not verify the peers that it calls",
                "Replace --peer-auto-tls with --peer-cert-file and --peer-key-file from that CA",
            )
        return
    unused: tuple[str, ...] = ("peer-client-cert-auth", "peer-auto-tls")
    # Behind a proxy that ends TLS, or during a migration, the files serve the calls to other members.
    listed = (*values["initial-advertise-peer-urls"], *chain.from_iterable(values["initial-cluster"].values()))
    if not any(url.is_tls for url in listed):
        unused += ("peer-trusted-ca-file", *protection.PEER_LIMITS, *protection.PEER_CERTIFICATE)
    _reject_without_tls(context, unused, "listen-peer-urls", "the member's peer URL")


def _reject_without_tls(context: CheckContext, names: tuple[str, ...], flag: str, advertised: str) -> None:
    plain = join_urls(context.values[flag])
    secure = re.sub(r"\b(http|unix)://", r"\1s://", plain)
    is_variable = flag in context.given and context.given[flag].origin.endswith(SETTINGS[flag].env)
    setting = SETTINGS[flag].env if is_variable else f"--{flag}"  # a flag beside its variable is an error
    context.reject_protection(
        context.asking(*names),
        f"no URL in --{flag} uses TLS",
        f"Set {setting}={secure}, and change {advertised} too. While others still call without TLS, list both: "
        f"{setting}={plain},{secure}",
        *names,
        flag,
    )


def _client_certificates(context: CheckContext, side: str, limits: tuple[str, ...]) -> None:
    """For a port with TLS. `limits`: the settings that restrict the certificates of its callers."""
    if context.asking(f"{side}trusted-ca-file"):
        return
    if required := context.asking(f"{side}client-cert-auth"):
        why = "a certificate from any public CA would do"
    else:
        why = "callers need no certificate at all"
    remedy = f"Set --{side}trusted-ca-file to the CA of their certificates"
    context.reject_protection(required + context.asking(*limits), why, remedy, f"{side}trusted-ca-file")


def _curves(context: CheckContext) -> None:
    """OpenSSL chooses the curve. That is harmless unless the list is meant to exclude the usual one."""
    curves = context.values["listen-curve-preferences"]
    if curves and "X25519" not in curves and _has_tls(context, *LISTEN_FLAGS):
        context.reject(
            "--listen-curve-preferences excludes X25519, but raftkv leaves the choice of a curve to OpenSSL",
            "Remove it. To restrict the curves, set Groups in OpenSSL's configuration file.",
        )


def _credentials(context: CheckContext) -> None:
    """etcd ignores these values. That is harmless only if what applies instead is as strict."""
    values, given = context.values, context.given
    if "bcrypt-cost" in given and given["bcrypt-cost"].value > MAX_BCRYPT_COST:
        context.reject(f"--bcrypt-cost is above {MAX_BCRYPT_COST}, the maximum", "The default is 10; 14 is strong.")
    token, ttl_s = values["auth-token"], values["auth-token-ttl"]
    if token.kind == "jwt":
        is_shorter = ttl_s * SECOND_NS < parse_duration(token.options.get("ttl", "5m"))
        if is_shorter and "auth-token-ttl" in given and given["auth-token-ttl"].value > 0:
            context.reject(
                "--auth-token-ttl does not apply to jwt tokens, which would be valid for longer",
                f"Set ttl={ttl_s}s in --auth-token, or remove --auth-token-ttl.",
            )
        return
    for option in parse_list(given["auth-token"].value) if "auth-token" in given else ():
        with suppress(ValueError):
            if option.startswith("ttl=") and (asked_ns := parse_duration(option[4:])) < ttl_s * SECOND_NS:
                context.reject(
                    f"{option} in --auth-token does not apply to simple tokens, which would be valid for longer",
                    f"Replace it with --auth-token-ttl={max(asked_ns // SECOND_NS, 1)}.",
                )


def _tls_versions(context: CheckContext) -> None:
    oldest, newest = context.values["tls-min-version"], context.values["tls-max-version"]
    if newest and oldest > newest:
        context.reject(f"--tls-min-version {oldest} is newer than --tls-max-version {newest}", "Swap them.")
    suites = context.values["cipher-suites"]
    unknown = unknown_suites(suites)
    obsolete = [name for name in suites if name in OBSOLETE_SUITES]
    if obsolete and not openssl_list(suites):
        unknown += obsolete  # an empty list would allow the default suites
    elif obsolete:
        context.notice("cipher suites with RC4 or 3DES are not offered", suites=obsolete)
    if unknown:
        context.reject(
            f"--cipher-suites: {unknown[0]!r} is not available in OpenSSL, or is not a Go cipher suite name",
            f"Choose from {', '.join(OPENSSL_NAMES)}.",
        )
    elif oldest == "TLS1.3" and suites:
        context.reject(
            "--cipher-suites cannot be used with --tls-min-version TLS1.3",
            "Remove one of the two: cipher suites are configurable for TLS 1.2 only.",
        )
    elif suites and not openssl_list(suites):
        context.reject(
            "--cipher-suites lists only TLS 1.3 suites, which are not configurable, and no TLS 1.2 suite",
            "To allow only TLS 1.3, use --tls-min-version=TLS1.3 instead.",
        )


def _grpcio_tls(context: CheckContext) -> None:
    """Rejects TLS settings that grpcio does not support: ignoring them would make the server less secure."""
    values = context.values
    urls = values["listen-client-urls"]
    if values["rpc-server"] != "grpcio" or not any(url.is_tls for url in urls):
        return
    addresses = [url.address for url in urls]
    for is_unsupported, what in (
        (values["cipher-suites"], "--cipher-suites on a single server"),
        (values["tls-min-version"] != "TLS1.2", "a --tls-min-version other than TLS1.2"),
        (values["tls-max-version"], "--tls-max-version"),
        (len(addresses) != len(set(addresses)), "http and https on one port"),
    ):
        if is_unsupported:
            context.reject(
                f"--rpc-server=grpcio does not support {what}", "Use --rpc-server=native, which is the default."
            )


def _log_outputs(context: CheckContext) -> None:
    outputs = context.values["log-outputs"]
    files = [each for each in outputs if each not in ("default", "stderr", "stdout", "systemd/journal")]
    if "default" in outputs and len(outputs) > 1:
        context.reject("--log-outputs combines 'default' with other outputs", "Use stderr instead of default.")
    elif outputs == ("systemd/journal",):
        context.notice("logging to stderr, which systemd forwards to the journal", flag="log-outputs")
    elif "systemd/journal" in outputs:
        context.reject("--log-outputs combines systemd/journal with other outputs", "Use stderr in its place.")
    elif context.values["enable-log-rotation"] and (len(files) > 1 or (not files and len(outputs) == 1)):
        context.reject(
            f"--enable-log-rotation rotates one file, but --log-outputs is {','.join(outputs)!r}",
            "Specify exactly one file in --log-outputs.",
        )


def _gates(context: CheckContext) -> None:
    gates = context.values["feature-gates"]
    if gates["LeaseCheckpointPersist"] and not gates["LeaseCheckpoint"]:
        context.reject(
            "feature gate LeaseCheckpointPersist is on without LeaseCheckpoint",
            "Set --feature-gates=LeaseCheckpoint=true,LeaseCheckpointPersist=true.",
            "feature-gates",
        )


def _warnings(context: CheckContext) -> None:
    """Settings that are allowed, but deserve a warning in the logs."""
    values = context.values
    if values["max-request-bytes"] > LARGE_REQUEST_BYTES:
        context.notice(
            "max-request-bytes exceeds the recommended 10 MiB", max_request_bytes=values["max-request-bytes"]
        )
    if values["quota-backend-bytes"] > LARGE_QUOTA_BYTES:
        context.notice("quota exceeds the recommended 8 GiB", quota_backend_bytes=values["quota-backend-bytes"])
    if values["name"] == "default" and len(values["initial-cluster"]) > 1:
        context.notice("member uses the default name; give each member a unique name", name="default")
    if values["rpc-server"] == "grpcio" and not values["listen-client-http-urls"]:
        context.notice(
            "the grpcio server serves only gRPC; /health and other HTTP endpoints need --listen-client-http-urls",
            flag="listen-client-http-urls",
        )
    if values["unsafe-no-fsync"]:
        context.notice(
            "fsync is disabled: a power failure will lose acknowledged writes",
            flag="unsafe-no-fsync",
        )


CHECKS: Final[tuple[Callable[[CheckContext], None], ...]] = (
    _statuses,
    _unused_options,
    _encoding,
    _timing,
    _listen_hosts,
    _advertise_hosts,
    _single_bootstrap_source,
    _duplicate_urls,
    _tls_pairs,
    _tls_for_clients,
    _tls_for_peers,
    _tls_versions,
    _curves,
    _credentials,
    _grpcio_tls,
    _log_outputs,
    _gates,
    _warnings,
)
"""Unsupported settings come first in the list of problems: correcting their values would be wasted work."""
