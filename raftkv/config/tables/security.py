"""Settings of TLS and authentication."""

from typing import Final

from raftkv.config.kinds import BOOL, INT, LIST, SECONDS, STRING, Kind
from raftkv.config.settings import Setting

TLS_VERSIONS: Final = ("TLS1.2", "TLS1.3")
_TLS_SYNONYMS: Final = {
    form.format(minor): f"TLS1.{minor}"
    for minor in (2, 3)
    for form in ("1.{}", "tlsv1.{}", "tls 1.{}", "tls1{}", "tls1_{}", "versiontls1{}")
}
"""TLS versions as OpenSSL, nginx and Kubernetes write them."""


_NO_CALLS_TO_ITSELF: Final = "a member calls its own services in-process"


def _client(name: str, kind: Kind, default: str, text: str, key: str = "", no_effect: str = "") -> Setting:
    yaml = (f"client-transport-security.{key}",) if key else ()
    return Setting(name, kind, default, text, yaml=yaml, no_effect=no_effect)


def _peer(name: str, kind: Kind, default: str, text: str, *keys: str, experimental: bool = False) -> Setting:
    yaml = tuple(f"peer-transport-security.{key}" for key in keys)
    return Setting(
        name,
        kind,
        default,
        text,
        yaml=yaml,
        experimental=experimental,
    )


SECURITY: Final = (
    _client(
        "cert-file",
        STRING,
        "",
        "Server certificate for client connections. Reloaded automatically when the file changes.",
        "cert-file",
    ),
    _client("key-file", STRING, "", "Private key for --cert-file.", "key-file"),
    _client(
        "trusted-ca-file",
        STRING,
        "",
        "CA file for verifying client certificates. If set, every client must present a certificate.",
        "trusted-ca-file",
    ),
    _client("client-cert-auth", BOOL, "false", "Require a certificate from every client.", "client-cert-auth"),
    _client("client-crl-file", STRING, "", "Revocation list for client certificates."),
    _client(
        "client-cert-allowed-hostname",
        LIST,
        "",
        "If set, a client certificate must be valid for one of these host names.",
        "allowed-hostname",
    ),
    _client(
        "client-cert-file",
        STRING,
        "",
        "Client certificate for the member's calls to itself, if different from --cert-file.",
        "client-cert-file",
        _NO_CALLS_TO_ITSELF,
    ),
    _client(
        "client-key-file", STRING, "", "Private key for --client-cert-file.", "client-key-file", _NO_CALLS_TO_ITSELF
    ),
    _client(
        "auto-tls",
        BOOL,
        "false",
        "Generate a self-signed certificate for client connections, and renew it 15 days before it expires.",
        "auto-tls",
    ),
    _peer("peer-cert-file", STRING, "", "Server certificate for peer connections.", "cert-file"),
    _peer("peer-key-file", STRING, "", "Private key for --peer-cert-file.", "key-file"),
    _peer(
        "peer-trusted-ca-file",
        STRING,
        "",
        "CA file for verifying peer certificates.",
        "trusted-ca-file",
    ),
    _peer(
        "peer-client-cert-auth",
        BOOL,
        "false",
        "Require a certificate from every peer.",
        "client-cert-auth",
        # Its name in the sample file of etcd 3.3.
        "peer-client-cert-auth",
    ),
    _peer("peer-crl-file", STRING, "", "Revocation list for peer certificates."),
    _peer(
        "peer-cert-allowed-cn",
        LIST,
        "",
        "If set, a peer certificate must have one of these common names. Cannot be combined with "
        "--peer-cert-allowed-hostname.",
        "allowed-cn",
        "allowed-cns",
    ),
    _peer(
        "peer-cert-allowed-hostname",
        LIST,
        "",
        "If set, a peer certificate must be valid for one of these host names.",
        "allowed-hostname",
        "allowed-hostnames",
    ),
    _peer(
        "peer-client-cert-file",
        STRING,
        "",
        "Client certificate for outgoing peer connections, if different from --peer-cert-file.",
        "client-cert-file",
    ),
    _peer("peer-client-key-file", STRING, "", "Private key for --peer-client-cert-file.", "client-key-file"),
    _peer(
        "peer-auto-tls",
        BOOL,
        "false",
        "Generate a self-signed certificate for peer connections, and renew it 15 days before it expires.",
        "auto-tls",
    ),
    _peer(
        "peer-skip-client-san-verification",
        BOOL,
        "false",
        "Do not check a peer's address against the subject alternative names in its certificate.",
        "skip-client-san-verification",
        experimental=True,
    ),
    Setting(
        "self-signed-cert-validity",
        INT,
        "1",
        "Validity in years of certificates that --auto-tls and --peer-auto-tls generate.",
        minimum=0,
    ),
    Setting(
        "cipher-suites",
        LIST,
        "",
        "TLS 1.2 cipher suites, by their Go names. If empty, OpenSSL chooses.",
    ),
    Setting(
        "listen-curve-preferences",
        LIST,
        "",
        "Elliptic curves for the TLS key exchange (etcd 3.7).",
        no_effect="OpenSSL chooses the curve",
    ),
    Setting(
        "tls-min-version",
        STRING,
        "TLS1.2",
        "Minimum TLS version to accept.",
        choices=TLS_VERSIONS,
        synonyms={**_TLS_SYNONYMS, "": "TLS1.2"},
    ),
    Setting(
        "tls-max-version",
        STRING,
        "",
        "Maximum TLS version to accept. Empty means the highest available.",
        choices=("", *TLS_VERSIONS),
        synonyms=_TLS_SYNONYMS,
    ),
)

AUTH: Final = (
    Setting(
        "initial-root-password-file",
        STRING,
        "",
        "File whose first line is root's password. If authentication is off at its start, the member enables it with "
        "this password before it serves clients. ETCD_ROOT_PASSWORD may hold the password instead. raftkv only.",
    ),
    Setting(
        "auth-token",
        STRING,
        "simple",
        "Type of auth token: simple, or jwt,sign-method=RS256,pub-key=FILE,priv-key=FILE,ttl=10m. With "
        "jwt, only members that have a priv-key can issue tokens.",
    ),
    Setting(
        "auth-token-ttl",
        SECONDS,
        "300",
        "Seconds after which an unused simple token expires.",
        minimum=0,
    ),
    Setting(
        "bcrypt-cost",
        INT,
        "10",
        "bcrypt cost factor for password hashes. Each increment doubles the hashing time.",
        minimum=0,
    ),
)
