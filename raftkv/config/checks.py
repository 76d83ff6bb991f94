"""Checks of settings that depend on each other: one small function for each rule.

A check refuses values, or adds a notice where etcd only warns. Reads no files and resolves no names: `bootstrap` checks
what depends on those.
"""

from __future__ import annotations

from collections.abc import Callable, Mapping
from typing import Any, Final

from raftkv.config.capabilities import Unsupported
from raftkv.config.inputs import Given, Inputs, Notice
from raftkv.config.settings import MIB, Status
from raftkv.config.tables import SETTINGS
from raftkv.config.urls import Url, is_wildcard, join_urls, listen_problem
from raftkv.errors import ConfigError
from raftkv.system.cipher_suites import OPENSSL_NAMES, openssl_list, unknown_suites

MAX_ELECTION_MS: Final = 50_000
LARGE_REQUEST_BYTES: Final = 10 * MIB
LARGE_QUOTA_BYTES: Final = 8 * 1024 * MIB

MAX_QUOTA_BYTES: Final = 64 << 40
"""A process cannot map a larger file. The file also has free pages, which the quota does not count. So a larger quota
is as good as none: some write the largest number there is."""

LISTEN_FLAGS: Final = (
    "listen-client-urls",
    "listen-client-http-urls",
    "listen-metrics-urls",
    "listen-peer-urls",
)
ADVERTISE_FLAGS: Final = ("advertise-client-urls", "initial-advertise-peer-urls")


class Subject:
    """The input of the checks, the effective values, and the place for their results."""

    __slots__ = ("_inputs", "given", "unsupported", "values")

    def __init__(self, values: Mapping[str, Any], inputs: Inputs, unsupported: Unsupported) -> None:
        self.values = values
        self.given: Mapping[str, Given] = inputs.values
        self.unsupported = unsupported
        self._inputs = inputs

    def notice(self, text: str, **fields: object) -> None:
        self._inputs.notices.append(Notice(text, fields))

    def reject(self, text: str, hint: str, *settings: str) -> None:
        """`settings`: what the problem is about, besides the flags that the text names."""
        self._inputs.problems.add(ConfigError(text, hint), *settings)

    def mention_idle(self, name: str, why: str) -> None:
        self._inputs.idle[name] = why


def check_all(subject: Subject) -> None:
    """Adds a problem for every broken rule."""
    for check in CHECKS:
        check(subject)


def _statuses(subject: Subject) -> None:
    """No setting is ignored silently: an unsupported one is refused, and a notice lists those without effect."""
    for name, given in subject.given.items():
        setting = SETTINGS[name]
        if given.value == setting.default_value():
            continue
        status = setting.status(subject.unsupported)
        if status is Status.UNSUPPORTED:
            assert setting.needs is not None
            subject.reject(
                f"{given.origin} needs {setting.needs.value}, which this version of raftkv does not support",
                subject.unsupported[setting.needs],
                name,
            )
        if status is Status.NO_EFFECT:
            subject.mention_idle(name, setting.why_no_effect(subject.unsupported))


def _parts_alone(subject: Subject) -> None:
    """Settings that say more about another one, which is off."""
    values = subject.values
    for name, is_used, why in (
        ("log-rotation-config-json", values["enable-log-rotation"], "--enable-log-rotation is off"),
        ("audit-log-rotation-config-json", values["audit-log"], "--audit-log names no file"),
        ("auto-compaction-mode", values["auto-compaction"], "--auto-compaction-retention is 0"),
        ("auth-token-ttl", values["auth-token"].kind == "simple", "jwt has an option ttl"),
    ):
        given = subject.given.get(name)
        if given is not None and not is_used and given.value != SETTINGS[name].default_value():
            subject.mention_idle(name, why)


def _encoding(subject: Subject) -> None:
    """These go into messages. Python has a surrogate for each byte that is no UTF-8."""
    for name in ("name", "initial-cluster-token", "initial-cluster"):
        given = subject.given.get(name)
        if given is not None and any("\udc80" <= character <= "\udcff" for character in given.value):
            subject.reject(f"--{name} is not UTF-8", "Save the file that it comes from as UTF-8, or use ASCII letters.")


def _timing(subject: Subject) -> None:
    heartbeat_ms = subject.values["heartbeat-interval"]
    election_ms = subject.values["election-timeout"]
    if heartbeat_ms <= 0:
        subject.reject(f"--heartbeat-interval is {heartbeat_ms} ms", "It must be more than 0; the default is 100.")
    elif election_ms < 5 * heartbeat_ms:
        subject.reject(
            f"--election-timeout ({election_ms} ms) is less than 5 times --heartbeat-interval "
            f"({heartbeat_ms} ms): a single lost heartbeat could start an election",
            f"Set it to {5 * heartbeat_ms} or more; 10 heartbeats are usual.",
        )
    if election_ms > MAX_ELECTION_MS:
        subject.reject(
            f"--election-timeout ({election_ms} ms) is more than {MAX_ELECTION_MS} ms: a cluster without a "
            "leader would be down for too long",
            f"Set it to {MAX_ELECTION_MS} or less.",
        )


def _listen_hosts(subject: Subject) -> None:
    for flag in LISTEN_FLAGS:
        for url in subject.values[flag]:
            problem = listen_problem(url)
            if problem is not None:
                subject.reject(
                    f"--{flag}: {problem}",
                    "Listen on the address of an interface (0.0.0.0 for all) and put the name into the "
                    "--advertise-* or --initial-advertise-* URLs.",
                )
    for flag in ("listen-client-urls", "listen-peer-urls"):
        if not subject.values[flag]:
            subject.reject(f"--{flag} is empty", "Name at least one URL to listen on.")


def _advertise_hosts(subject: Subject) -> None:
    if "listen-client-urls" in subject.given and "advertise-client-urls" not in subject.given:
        urls = join_urls(subject.values["listen-client-urls"])
        subject.reject(
            "--listen-client-urls is given without --advertise-client-urls, so clients would be told the "
            "default address",
            f"Add --advertise-client-urls with the URLs that clients can reach, for example {urls}.",
        )
    for flag in ADVERTISE_FLAGS:
        urls = subject.values[flag]
        if not urls:
            subject.reject(f"--{flag} is empty", "Give the URLs at which others reach this member.")
        for url in urls:
            if not url.is_unix and not url.host:
                subject.reject(f"--{flag}: URL {str(url)!r} has no host", "Write http://host:port.")
            if is_wildcard(url):
                subject.notice(
                    "an advertised URL has a wildcard address, which others cannot reach",
                    flag=f"--{flag}",
                    url=str(url),
                )


_BOOTSTRAP_FLAGS: Final = ("initial-cluster", "discovery", "discovery-endpoints", "discovery-srv")


def _one_bootstrap(subject: Subject) -> None:
    """Only one setting may define the members, and discovery must have all its parts."""
    chosen = [flag for flag in _BOOTSTRAP_FLAGS if flag in subject.given and subject.given[flag].value]
    if len(chosen) > 1:
        names = " and ".join(subject.given[flag].origin for flag in chosen)
        subject.reject(f"{names} both define the members of the cluster", "Use only one of them.", *chosen)
    values = subject.values
    if values["discovery-srv-name"] and not values["discovery-srv"]:
        subject.reject("--discovery-srv-name is given without --discovery-srv", "Add --discovery-srv with the domain.")
    service = values["discovery-config"]
    if service is not None:
        if bool(service.token) != bool(service.endpoints):
            subject.reject(
                "one of --discovery-token and --discovery-endpoints is given without the other", "Give both."
            )
        if values["initial-cluster-state"] == "existing":
            subject.reject(
                "--discovery-endpoints is for a new cluster, but --initial-cluster-state is existing",
                "Name the members with --initial-cluster, as `etcdctl member add` printed them.",
            )
        if bool(service.cert_file) != bool(service.key_file):
            subject.reject("one of --discovery-cert and --discovery-key is given without the other", "Give both.")
        if bool(service.user) != bool(service.password):
            subject.reject("--discovery-user and --discovery-password: one of the two is missing", "Give both.")


def _duplicate_urls(subject: Subject) -> None:
    owners: dict[Url, str] = {}
    for name, urls in subject.values["initial-cluster"].items():
        for url in urls:
            if url in owners:
                subject.reject(
                    f"--initial-cluster gives {url} to {owners[url]!r} and to {name!r}",
                    "Give every member its own peer URL.",
                )
            owners[url] = name


def _tls_pairs(subject: Subject) -> None:
    values = subject.values
    for side, listen_flags, tls in (
        ("", LISTEN_FLAGS[:3], values["client-tls"]),
        ("peer-", LISTEN_FLAGS[3:], values["peer-tls"]),
    ):
        if bool(tls.cert_file) != bool(tls.key_file):
            subject.reject(f"one of --{side}cert-file and --{side}key-file is given without the other", "Give both.")
        if bool(tls.client_cert_file) != bool(tls.client_key_file):
            subject.reject(
                f"one of --{side}client-cert-file and --{side}client-key-file is given without the other",
                "Give both.",
            )
        if tls.allowed_cns and tls.allowed_hostnames:
            subject.reject(
                f"--{side}cert-allowed-cn and --{side}cert-allowed-hostname are both given", "Give only one."
            )
        urls = [url for flag in listen_flags for url in values[flag]]
        secure = [url for url in urls if url.is_tls]
        if secure and tls.is_empty:
            subject.reject(
                f"{secure[0]} uses TLS, but no certificate is given",
                f"Give --{side}cert-file and --{side}key-file, or --{side}auto-tls.",
                *(flag for flag in listen_flags if secure[0] in values[flag]),
            )
        # Metrics URLs are left out: they serve health probes, which rarely have a certificate.
        plain = [url for flag in listen_flags if "metrics" not in flag for url in values[flag] if not url.is_tls]
        if secure and plain and tls.wants_client_cert:
            subject.notice(
                "clients can connect without a certificate through an http URL, although https URLs require one",
                url=str(plain[0]),
            )
        limits_certs = bool(tls.crl_file or tls.allowed_cns or tls.allowed_hostnames)
        if not secure and (limits_certs or tls.wants_client_cert or not tls.is_empty):
            subject.notice(
                "TLS settings are ignored, because no listen URL is https", side=side.rstrip("-") or "client"
            )
        if secure and limits_certs and not tls.wants_client_cert:
            subject.notice(
                "clients get in without a certificate, although settings say which certificates are allowed",
                side=side.rstrip("-") or "client",
                instead=f"--{side}client-cert-auth",
            )
        if tls.client_cert_auth and not tls.trusted_ca_file:
            subject.notice(
                "client certificates are verified with the system's CAs, because no CA file is given",
                side=side.rstrip("-") or "client",
            )


def _tls_versions(subject: Subject) -> None:
    oldest, newest = subject.values["tls-min-version"], subject.values["tls-max-version"]
    if newest and oldest > newest:
        subject.reject(f"--tls-min-version {oldest} is newer than --tls-max-version {newest}", "Swap them.")
    suites = subject.values["cipher-suites"]
    unknown = unknown_suites(suites)
    if unknown:
        subject.reject(
            f"--cipher-suites: {unknown[0]!r} is not available in OpenSSL, or is not the name that Go uses",
            f"Choose from {', '.join(OPENSSL_NAMES)}.",
        )
    elif oldest == "TLS1.3" and suites:
        subject.reject(
            "--cipher-suites is given, but --tls-min-version TLS1.3 leaves nothing to choose",
            "Remove one of the two: cipher suites can be chosen for TLS 1.2 only.",
        )
    elif suites and not openssl_list(suites):
        subject.reject(
            "--cipher-suites has only suites of TLS 1.3, which cannot be chosen, and none for TLS 1.2",
            "To allow only TLS 1.3, use --tls-min-version=TLS1.3 instead.",
        )


def _grpcio_tls(subject: Subject) -> None:
    """Refuses TLS settings that grpcio does not support: ignoring them would make the server less secure."""
    values = subject.values
    urls = values["listen-client-urls"]
    if values["rpc-server"] != "grpcio" or not any(url.is_tls for url in urls):
        return
    tls = values["client-tls"]
    addresses = [url.address for url in urls]
    for unfit, what in (
        (values["cipher-suites"], "--cipher-suites for this server alone"),
        (values["tls-min-version"] != "TLS1.2", "a --tls-min-version other than TLS1.2"),
        (values["tls-max-version"], "--tls-max-version"),
        (tls.client_cert_auth and not tls.trusted_ca_file, "--client-cert-auth without --trusted-ca-file"),
        (len(addresses) != len(set(addresses)), "http and https on one port"),
    ):
        if unfit:
            subject.reject(f"--rpc-server=grpcio does not support {what}", "Use --rpc-server=native, or leave it out.")


def _log_outputs(subject: Subject) -> None:
    outputs = subject.values["log-outputs"]
    if "default" in outputs and len(outputs) > 1:
        subject.reject("--log-outputs combines 'default' with other outputs", "Write stderr instead of default.")
    elif "systemd/journal" in outputs:
        subject.reject(
            "--log-outputs=systemd/journal is not supported",
            "Use stderr, which systemd puts into the journal.",
        )
    elif subject.values["enable-log-rotation"] and (len(outputs) != 1 or outputs[0] in ("default", "stderr", "stdout")):
        subject.reject(
            f"--enable-log-rotation rotates one file, but --log-outputs is {','.join(outputs)!r}",
            "Name exactly one file in --log-outputs.",
        )


def _gates(subject: Subject) -> None:
    gates = subject.values["feature-gates"]
    if gates["LeaseCheckpointPersist"] and not gates["LeaseCheckpoint"]:
        subject.reject(
            "feature gate LeaseCheckpointPersist is on without LeaseCheckpoint",
            "Write --feature-gates=LeaseCheckpoint=true,LeaseCheckpointPersist=true.",
            "feature-gates",
        )


def _things_to_mention(subject: Subject) -> None:
    """Allowed, but worth a warning in the log."""
    values = subject.values
    if values["max-request-bytes"] > LARGE_REQUEST_BYTES:
        subject.notice("requests larger than 10 MiB are allowed", max_request_bytes=values["max-request-bytes"])
    if values["quota-backend-bytes"] > LARGE_QUOTA_BYTES:
        subject.notice("the quota is more than 8 GiB", quota_backend_bytes=values["quota-backend-bytes"])
    if values["name"] == "default" and len(values["initial-cluster"]) > 1:
        subject.notice("this member has the default name; give every member a name of its own", name="default")
    if values["rpc-server"] == "grpcio" and not values["listen-client-http-urls"]:
        subject.notice(
            "the grpcio server serves only gRPC; /health and other pages need --listen-client-http-urls",
            flag="listen-client-http-urls",
        )
    if values["unsafe-no-fsync"]:
        subject.notice(
            "fsync is off: a power failure will lose acknowledged writes",
            flag="unsafe-no-fsync",
        )


CHECKS: Final[tuple[Callable[[Subject], None], ...]] = (
    _statuses,
    _parts_alone,
    _encoding,
    _timing,
    _listen_hosts,
    _advertise_hosts,
    _one_bootstrap,
    _duplicate_urls,
    _tls_pairs,
    _tls_versions,
    _grpcio_tls,
    _log_outputs,
    _gates,
    _things_to_mention,
)
"""Unsupported settings come first in the list of problems: correcting their values would be wasted work."""
