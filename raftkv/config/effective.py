"""The effective value and the source of every setting, for `raftkv serve --print-config`."""

from __future__ import annotations

from typing import Final, Literal, NamedTuple

from raftkv.config.compound import format_feature_gates
from raftkv.config.durations import format_duration
from raftkv.config.inputs import Inputs
from raftkv.config.model import Config
from raftkv.config.settings import SECOND_NS
from raftkv.config.tables import SETTINGS

HIDDEN: Final = "***"
_SECRETS: Final = frozenset({"discovery-password", "discovery-token", "discovery", "discovery-proxy"})
"""The last two are URLs, which may contain a token or a password."""

Source = Literal["flag", "environment", "file", "default"]


class Effective(NamedTuple):
    value: str
    """As it is written on the command line, with secrets hidden."""
    source: Source
    origin: str
    """The flag, variable or YAML key that set it. Empty for a built-in default."""


def effective_settings(inputs: Inputs, config: Config) -> dict[str, Effective]:
    """Setting name -> its effective value. `config` must have been built from `inputs`."""
    computed = _computed(config)
    found = {}
    for name, setting in SETTINGS.items():
        given = inputs.values.get(name)
        value = setting.kind.format(given.value if given else setting.default_value())
        if name == "feature-gates":
            given = given or next(iter(inputs.gates.values()), None)  # a flag of etcd 3.5 that sets one gate
        found[name] = Effective(_hide_secret(name, computed.get(name, value)), *_source(given.origin if given else ""))
    return found


def _computed(config: Config) -> dict[str, str]:
    """The settings whose effective value depends on others, or differs from what was written (0 may mean default)."""
    seconds = {
        "compaction-sleep-interval": config.compaction_sleep_interval_s,
        "watch-progress-notify-interval": config.watch_progress_notify_interval_s,
        "warning-unary-request-duration": config.warning_unary_request_duration_s,
    }
    return {name: format_duration(round(value * SECOND_NS)) for name, value in seconds.items()} | {
        "data-dir": str(config.data_dir),
        "wal-dir": str(config.wal_dir),
        "initial-cluster": ",".join(f"{name}={url}" for name, urls in config.initial_cluster.items() for url in urls),
        "quota-backend-bytes": str(config.quota_backend_bytes or -1),
        "snapshot-count": str(config.snapshot_count),
        "compaction-batch-limit": str(config.compaction_batch_limit),
        "feature-gates": format_feature_gates(config.feature_gates, verifies=config.verifies_at_start),
    }


def _hide_secret(name: str, value: str) -> str:
    if name == "discovery-user" and ":" in value:
        return f"{value.partition(':')[0]}:{HIDDEN}"
    return HIDDEN if value and name in _SECRETS else value


def _source(origin: str) -> tuple[Source, str]:
    if origin.startswith("flag "):
        return "flag", origin.removeprefix("flag ")
    if origin.startswith("environment variable "):
        return "environment", origin.removeprefix("environment variable ")
    if not origin or origin.startswith("default "):
        return "default", origin.removeprefix("default ")
    return "file", origin
