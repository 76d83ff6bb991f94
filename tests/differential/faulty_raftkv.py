"""raftkv with a planted bug that the differential tester must find: `faulty_raftkv.py FAULT serve ...`."""

import sys
from collections.abc import Callable
from typing import Any

from raftkv.api import errors  # before any module that imports names from it


def _value() -> None:
    """Empty values are stored incorrectly."""
    from raftkv.state.mvcc.writer import Writer

    put: Callable[..., Any] = Writer.put

    def faulty(self: Writer, key: bytes, value: bytes, lease: int = 0) -> Any:
        return put(self, key, value or b"?", lease)

    Writer.put = faulty


def _text() -> None:
    """One error has the wrong message."""
    reject: Callable[..., Any] = errors.reject

    def faulty(call: Any, status: errors.Status) -> Any:
        return reject(call, errors.Status(status.code, status.text.replace("is not provided", "is missing")))

    errors.reject = faulty


def _event() -> None:
    """Events are delivered twice."""
    from raftkv.api.grpc.watch import WatchStream

    deliver: Callable[..., Any] = WatchStream.deliver

    def faulty(self: WatchStream, watcher: Any, batch: Any) -> Any:
        return deliver(self, watcher, batch) and deliver(self, watcher, batch)

    WatchStream.deliver = faulty


if __name__ == "__main__":
    {"value": _value, "text": _text, "event": _event}[sys.argv[1]]()
    from raftkv.cli.main import run

    raise SystemExit(run(sys.argv[2:]))
