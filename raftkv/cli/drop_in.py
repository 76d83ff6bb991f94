"""The program under the names `etcd`, `etcdctl` and `etcdutl`: translates their command lines to those of raftkv."""

from __future__ import annotations

from collections.abc import Callable, Mapping, Sequence
from typing import Final

from raftkv.config.errors import StartError

Dispatch = Callable[[Sequence[str]], int]
"""Runs a command line of `raftkv`."""

_SERVE_DEFAULTS: Final = ("--convert-etcd-data", "--log-format=json")


def run_etcd(argv: Sequence[str], _dispatch: Dispatch) -> int:
    from raftkv.cli import serve

    if argv and argv[0] in ("gateway", "grpc-proxy"):
        raise StartError(
            f"this etcd is raftkv, which has no `etcd {argv[0]}`",
            "Run it from an etcd release, or give clients the addresses of the members",
        )
    return serve.run(argv, defaults=_SERVE_DEFAULTS)


def run_etcdctl(argv: Sequence[str], dispatch: Dispatch) -> int:
    return dispatch(argv or ["help"])


def run_etcdutl(argv: Sequence[str], dispatch: Dispatch) -> int:
    return dispatch(["snapshot", *argv] if "hashkv" in argv[:1] else argv or ["help"])


PROGRAMS: Final[Mapping[str, Callable[[Sequence[str], Dispatch], int]]] = {
    "etcd": run_etcd,
    "etcdctl": run_etcdctl,
    "etcdutl": run_etcdutl,
}
