"""Settings of the cluster: its members at the first start, and how to discover them."""

from typing import Final

from raftkv.config.capabilities import Capability
from raftkv.config.kinds import BOOL, COMMAS, DURATION, INT, LIST, STRING
from raftkv.config.settings import Group, Setting

CLUSTERING: Final = (
    Setting(
        "initial-cluster",
        COMMAS,
        "",
        Group.CLUSTER,
        "Members of a new cluster: name=peer-url,name=peer-url. Repeat the name of a member that has several "
        "URLs. Used on the first start only.",
        default_note="<name>=<initial-advertise-peer-urls>",
    ),
    Setting(
        "initial-cluster-state",
        STRING,
        "new",
        Group.CLUSTER,
        "new: make a new cluster. existing: join a running one. Used on the first start only.",
        choices=("new", "existing"),
    ),
    Setting(
        "initial-cluster-token",
        STRING,
        "etcd-cluster",
        Group.CLUSTER,
        "Part of the cluster id. Give each cluster its own token, so that members of two clusters never mix.",
    ),
    Setting(
        "strict-reconfig-check",
        BOOL,
        "true",
        Group.CLUSTER,
        "Refuse membership changes that would leave the cluster without a quorum.",
    ),
    Setting(
        "pre-vote",
        BOOL,
        "true",
        Group.CLUSTER,
        "Before an election, ask the other members whether it can be won. A returning member then does not depose a "
        "working leader.",
    ),
    Setting(
        "max-learners",
        INT,
        "1",
        Group.CLUSTER,
        "Largest number of learners (members without a vote) at a time.",
        minimum=0,
        experimental=True,
    ),
    Setting(
        "learner-auto-promote",
        BOOL,
        "false",
        Group.CLUSTER,
        "Make a learner a voter as soon as it has caught up, without `member promote`. Only the leader's setting "
        "counts, so use the same for all members. raftkv only.",
    ),
    Setting(
        "v2-deprecation",
        STRING,
        "write-only",
        Group.CLUSTER,
        "Stage of the removal of etcd's v2 store.",
        choices=("not-yet", "write-only", "write-only-drop-data", "gone"),
        no_effect="raftkv has no v2 store",
    ),
)


def _discovery_places(*names: str) -> tuple[str, ...]:
    """etcd nests the client part of `discovery-config` one level deeper than it documents. Both places work."""
    flat = tuple(f"discovery-config.{name}" for name in names)
    return flat + tuple(f"discovery-config.client.{name}" for name in names)


DISCOVERY: Final = (
    Setting(
        "discovery-token",
        STRING,
        "",
        Group.DISCOVERY,
        "Token of the new cluster in the discovery service.",
        yaml=("discovery-config.token",),
    ),
    Setting(
        "discovery-endpoints",
        LIST,
        "",
        Group.DISCOVERY,
        "Client URLs of the etcd cluster that serves as the discovery service.",
        yaml=_discovery_places("endpoints"),
    ),
    Setting(
        "discovery-dial-timeout",
        DURATION,
        "2s",
        Group.DISCOVERY,
        "Timeout for connecting to the discovery service.",
        minimum=0,
        yaml=_discovery_places("dial-timeout"),
    ),
    Setting(
        "discovery-request-timeout",
        DURATION,
        "5s",
        Group.DISCOVERY,
        "Timeout for a request to the discovery service.",
        minimum=0,
        yaml=_discovery_places("request-timeout"),
    ),
    Setting(
        "discovery-keepalive-time",
        DURATION,
        "2s",
        Group.DISCOVERY,
        "Time between pings to the discovery service.",
        minimum=0,
        yaml=_discovery_places("keepalive-time"),
    ),
    Setting(
        "discovery-keepalive-timeout",
        DURATION,
        "6s",
        Group.DISCOVERY,
        "Timeout for the answer to such a ping.",
        minimum=0,
        yaml=_discovery_places("keepalive-timeout"),
    ),
    Setting(
        "discovery-insecure-transport",
        BOOL,
        "true",
        Group.DISCOVERY,
        "Connect to the discovery service without TLS. Counts only for endpoints without http:// or https://.",
        yaml=_discovery_places("secure.insecure-transport"),
    ),
    Setting(
        "discovery-insecure-skip-tls-verify",
        BOOL,
        "false",
        Group.DISCOVERY,
        "Skip verification of the discovery service's certificate (tests only: allows man-in-the-middle attacks).",
        yaml=_discovery_places("secure.insecure-skip-verify", "secure.insecure-skip-tls-verify"),
    ),
    Setting(
        "discovery-cert",
        STRING,
        "",
        Group.DISCOVERY,
        "Client certificate for the discovery service: a file.",
        yaml=_discovery_places("secure.cert"),
    ),
    Setting(
        "discovery-key",
        STRING,
        "",
        Group.DISCOVERY,
        "Private key of that certificate: a file.",
        yaml=_discovery_places("secure.key"),
    ),
    Setting(
        "discovery-cacert",
        STRING,
        "",
        Group.DISCOVERY,
        "CA certificates to verify the discovery service with: a file.",
        yaml=_discovery_places("secure.cacert"),
    ),
    Setting(
        "discovery-user",
        STRING,
        "",
        Group.DISCOVERY,
        "User at the discovery service: name or name:password.",
        yaml=_discovery_places("auth.username"),
    ),
    Setting(
        "discovery-password",
        STRING,
        "",
        Group.DISCOVERY,
        "Password of that user.",
        verbatim=True,
        yaml=_discovery_places("auth.password"),
    ),
    Setting(
        "discovery-srv",
        STRING,
        "",
        Group.DISCOVERY,
        "DNS domain whose SRV records (_etcd-server-ssl._tcp, _etcd-server._tcp) list the members.",
    ),
    Setting(
        "discovery-srv-name",
        STRING,
        "",
        Group.DISCOVERY,
        "Suffix of the SRV service names: with x, _etcd-server-x._tcp is looked up.",
    ),
    Setting(
        "discovery",
        STRING,
        "",
        Group.DISCOVERY,
        "URL of a v2 discovery service.",
        needs=Capability.DISCOVERY_V2,
        deprecated="use --discovery-endpoints and --discovery-token",
    ),
    Setting(
        "discovery-proxy",
        STRING,
        "",
        Group.DISCOVERY,
        "HTTP proxy for a v2 discovery service.",
        needs=Capability.DISCOVERY_V2,
        deprecated="use --discovery-endpoints",
    ),
    Setting(
        "discovery-fallback",
        STRING,
        "exit",
        Group.DISCOVERY,
        "What old versions of etcd do if discovery fails: exit, or continue as a proxy.",
        choices=("exit", "proxy"),
        no_effect="raftkv always exits if discovery fails",
    ),
)
