"""Configuration: the table of all settings, and the loader that turns flags, ETCD_* variables or YAML into a `Config`.

    config = load(argv, environ)

Owns names, defaults and checks. A `Config` is plain data and knows nothing of the server.
"""

from typing import TYPE_CHECKING, Any

if TYPE_CHECKING:
    from raftkv.config.bootstrap import Resolver, resolve, same_endpoint, same_endpoints, verify_bootstrap
    from raftkv.config.compound import parse_initial_cluster
    from raftkv.config.loader import load
    from raftkv.config.model import AuthToken, AutoCompaction, Config, Discovery, LogConfig, LogRotation, TlsFiles
    from raftkv.config.urls import Url

__all__ = [
    "AuthToken",
    "AutoCompaction",
    "Config",
    "Discovery",
    "LogConfig",
    "LogRotation",
    "Resolver",
    "TlsFiles",
    "Url",
    "load",
    "parse_initial_cluster",
    "resolve",
    "same_endpoint",
    "same_endpoints",
    "verify_bootstrap",
]

_MODULES = {
    "bootstrap": ("Resolver", "same_endpoint", "resolve", "same_endpoints", "verify_bootstrap"),
    "compound": ("parse_initial_cluster",),
    "loader": ("load",),
    "model": ("AuthToken", "AutoCompaction", "Config", "Discovery", "LogConfig", "LogRotation", "TlsFiles"),
    "urls": ("Url",),
}
"""Module -> the names that it exports. Modules are imported on first use, because most commands need only a few."""


def __getattr__(name: str) -> Any:
    import importlib

    for module, names in _MODULES.items():
        if name in names:
            value = getattr(importlib.import_module(f"{__name__}.{module}"), name)
            globals()[name] = value
            return value
    raise AttributeError(f"module {__name__!r} has no attribute {name!r}")
