"""Cluster settings: the initial members, and how to discover them."""

from typing import Final

from raftkv.config.kinds import BOOL, COMMAS, DURATION, INT, LIST, STRING
from raftkv.config.settings import Setting

CLUSTERING: Final = (
    Setting(
        "raft-read-timeout",
        DURATION,
        "5s",
        "Read timeout on peer connections.",
        minimum=0,
        no_effect="the timeout for an unresponsive peer is fixed",
    ),
    Setting(
        "raft-write-timeout",
        DURATION,
        "5s",
        "Write timeout on peer connections.",
        minimum=0,
        no_effect="the timeout for an unresponsive peer is fixed",
    ),
    Setting(
        "initial-cluster",
        COMMAS,
        "",
        "Members of a new cluster: name=peer-url,name=peer-url. Repeat the name for a member with several URLs. Used "
        "on the first start only.",
        default_note="<name>=<initial-advertise-peer-urls>",
    ),
    Setting(
        "initial-cluster-state",
        STRING,
        "new",
        "new: create a new cluster. existing: join a running one. Used on the first start only.",
        choices=("new", "existing"),
    ),
    Setting(
        "initial-cluster-token",
        STRING,
        "etcd-cluster",
        "Seeds the cluster ID. Give each cluster its own token, so that members of different clusters cannot mix.",
    ),
    Setting(
        "strict-reconfig-check",
        BOOL,
        "true",
        "Reject membership changes that would leave the cluster without a quorum.",
    ),
    Setting(
        "pre-vote",
        BOOL,
        "true",
        "Use Raft's pre-vote phase, so that a member that rejoins does not depose a healthy leader.",
    ),
    Setting(
        "leader-priority",
        INT,
        "0",
        "Preference for this member as leader, from -1000 to 1000. A leader transfers leadership to a healthy voter "
        "with a higher priority. Any voter still leads if it must. raftkv only.",
        minimum=-1000,
        maximum=1000,
    ),
    Setting(
        "max-learners",
        INT,
        "1",
        "Maximum number of learners (non-voting members).",
        minimum=0,
        experimental=True,
    ),
    Setting(
        "learner-auto-promote",
        BOOL,
        "false",
        "Promote a learner as soon as it has caught up, without `member promote`. Only the leader's value applies, "
        "so set it on all members. raftkv only.",
    ),
    Setting(
        "replace-lost-member",
        BOOL,
        "true",
        "If the data directory is empty although the cluster knows this member, rejoin under a new id. A new cluster "
        "waits for all of its members, since a missing one may have the data. With false, a majority starts a new "
        "cluster, and a member that has lost its data exits, as in etcd. raftkv only.",
    ),
    Setting(
        "v2-deprecation",
        STRING,
        "write-only",
        "Deprecation stage of etcd's v2 store.",
        choices=("not-yet", "write-only", "write-only-drop-data", "gone"),
        no_effect="raftkv has no v2 store",
    ),
)


def _discovery_paths(*names: str) -> tuple[str, ...]:
    """etcd nests the client part of `discovery-config` one level deeper than it documents. Both paths work."""
    flat = tuple(f"discovery-config.{name}" for name in names)
    return flat + tuple(f"discovery-config.client.{name}" for name in names)


_V2_DISCOVERY: Final = "discovery with etcd's v2 protocol"

DISCOVERY: Final = (
    Setting(
        "discovery-token",
        STRING,
        "",
        "Token of the new cluster in the discovery service.",
        yaml=("discovery-config.token",),
    ),
    Setting(
        "discovery-endpoints",
        LIST,
        "",
        "Client URLs of the etcd cluster that serves as the discovery service.",
        yaml=_discovery_paths("endpoints"),
    ),
    Setting(
        "discovery-dial-timeout",
        DURATION,
        "2s",
        "Timeout for connecting to the discovery service.",
        minimum=0,
        yaml=_discovery_paths("dial-timeout"),
    ),
    Setting(
        "discovery-request-timeout",
        DURATION,
        "5s",
        "Timeout for a request to the discovery service.",
        minimum=0,
        yaml=_discovery_paths("request-timeout"),
    ),
    Setting(
        "discovery-keepalive-time",
        DURATION,
        "2s",
        "Interval between keepalive pings to the discovery service.",
        minimum=0,
        yaml=_discovery_paths("keepalive-time"),
    ),
    Setting(
        "discovery-keepalive-timeout",
        DURATION,
        "6s",
        "Timeout for a keepalive ping to the discovery service.",
        minimum=0,
        yaml=_discovery_paths("keepalive-timeout"),
    ),
    Setting(
        "discovery-insecure-transport",
        BOOL,
        "true",
        "Connect to the discovery service without TLS, unless another of its TLS settings is given. Applies only to "
        "endpoints without http:// or https://.",
        yaml=_discovery_paths("secure.insecure-transport"),
    ),
    Setting(
        "discovery-insecure-skip-tls-verify",
        BOOL,
        "false",
        "Skip verification of the discovery service's certificate (tests only: allows man-in-the-middle attacks).",
        yaml=_discovery_paths("secure.insecure-skip-verify", "secure.insecure-skip-tls-verify"),
    ),
    Setting(
        "discovery-cert",
        STRING,
        "",
        "Client certificate file for the discovery service.",
        yaml=_discovery_paths("secure.cert"),
    ),
    Setting(
        "discovery-key",
        STRING,
        "",
        "Private key file for --discovery-cert.",
        yaml=_discovery_paths("secure.key"),
    ),
    Setting(
        "discovery-cacert",
        STRING,
        "",
        "CA file for verifying the discovery service.",
        yaml=_discovery_paths("secure.cacert"),
    ),
    Setting(
        "discovery-user",
        STRING,
        "",
        "User for the discovery service: name or name:password.",
        yaml=_discovery_paths("auth.username"),
    ),
    Setting(
        "discovery-password",
        STRING,
        "",
        "Password for --discovery-user.",
        verbatim=True,
        yaml=_discovery_paths("auth.password"),
    ),
    Setting(
        "discovery-srv",
        STRING,
        "",
        "DNS domain whose SRV records (_etcd-server-ssl._tcp, _etcd-server._tcp) list the members.",
    ),
    Setting(
        "discovery-srv-name",
        STRING,
        "",
        "Suffix of the SRV service names: with x, _etcd-server-x._tcp is looked up.",
    ),
    Setting(
        "discovery",
        STRING,
        "",
        "URL of a v2 discovery service.",
        unsupported=_V2_DISCOVERY,
        deprecated="use --discovery-endpoints and --discovery-token",
    ),
    Setting(
        "discovery-proxy",
        STRING,
        "",
        "HTTP proxy for a v2 discovery service.",
        unsupported=_V2_DISCOVERY,
        deprecated="use --discovery-endpoints",
    ),
    Setting(
        "discovery-fallback",
        STRING,
        "exit",
        "What old versions of etcd do if discovery fails: exit, or continue as a proxy.",
        choices=("exit", "proxy"),
        no_effect="raftkv always exits if discovery fails",
    ),
)
