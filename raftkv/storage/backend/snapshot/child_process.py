"""Runs a function of this package in a child process.

For work that would hold the GIL for long, and for reading corrupt pages, which may kill the process. The child exits
when its parent does, for whatever reason. An exception in the child is re-raised in the parent.
"""

from __future__ import annotations

import errno
import json
import os
import signal
import subprocess
import sys
import threading
from collections.abc import Callable, Sequence
from pathlib import Path
from typing import Any, Final

import lmdb

from raftkv.storage.backend.environment import from_lmdb
from raftkv.storage.backend.errors import BackendError, CorruptionError, NoSpaceError, SchemaError
from raftkv.system.reexec import python_options

_ROOT: Final = Path(__file__).resolve().parents[4]
# -P, and the root at the end of the path: a module in the member's working directory must not shadow ours.
_START: Final = f"import sys; sys.path.append({str(_ROOT)!r}); from {__name__} import main; main()"
_RAISED: Final = 3
"""Exit status when the last line of the output is the error."""
_KINDS: Final[dict[str, type[BackendError]]] = {
    kind.__name__: kind for kind in (BackendError, NoSpaceError, SchemaError)
}


class Cancellation:
    """Lets any thread kill the child of a piece of work, also one that has not started yet."""

    def __init__(self) -> None:
        self._child: subprocess.Popen[bytes] | None = None
        self.is_cancelled = False

    def on_start(self, child: subprocess.Popen[bytes]) -> None:
        self._child = child
        if self.is_cancelled:
            child.kill()

    def cancel(self) -> None:
        self.is_cancelled = True
        if self._child is not None:
            self._child.kill()


def run_in_child(
    action: str,
    function: Callable[..., None],
    *arguments: str,
    pass_fds: Sequence[int] = (),
    on_start: Callable[[subprocess.Popen[bytes]], None] | None = None,
    on_line: Callable[[bytes], None] | None = None,
) -> None:
    """Calls a module's function with these strings, and waits for it to exit. `action`: describes the task in error
    messages. `on_start` gets the child, which may then be killed from another thread. `on_line` gets its output.

    Raises like `wait_for_child`.
    """
    child = start_child(function, *arguments, pass_fds=pass_fds)
    if on_start is not None:
        on_start(child)
    wait_for_child(action, child, on_line)


def start_child(
    function: Callable[..., None], *arguments: str, pass_fds: Sequence[int] = ()
) -> subprocess.Popen[bytes]:
    """Like `run_in_child`, but does not wait. Always call `wait_for_child` afterwards, even after killing the child."""
    python = [sys.executable, *python_options(), "-P"]
    command = [*python, "-c", _START, function.__module__, function.__name__, *arguments]
    # Its standard input stays open as long as this process lives, so EOF means that the parent has exited.
    return subprocess.Popen(
        command, stdin=subprocess.PIPE, stdout=subprocess.PIPE, stderr=subprocess.STDOUT, pass_fds=pass_fds
    )


def wait_for_child(action: str, child: subprocess.Popen[bytes], on_line: Callable[[bytes], None] | None = None) -> None:
    """Waits for a child to exit. Call it in a worker thread.

    Raises the function's own BackendError or OSError, or BackendError for everything else.
    """
    last_line = ""
    with child:
        assert child.stdout is not None
        for line in child.stdout:
            last_line = line.decode("utf-8", "replace").strip() or last_line
            if on_line is not None:
                on_line(line)
    if child.returncode < 0:  # by an operator, for lack of memory, or by a corrupt page
        name = signal.strsignal(-child.returncode) or "unknown"
        raise BackendError(f"the process for {action} was killed by signal {-child.returncode} ({name})")
    if child.returncode == _RAISED:
        raise _decode(json.loads(last_line))
    if child.returncode:
        raise BackendError(f"the process for {action} failed: {last_line or f'exit status {child.returncode}'}")


def main() -> None:
    """Runs in the child."""
    threading.Thread(target=_exit_with_parent, daemon=True).start()
    module, name, *arguments = sys.argv[1:]
    try:
        getattr(sys.modules.get(module) or __import__(module, fromlist=[name]), name)(*arguments)
    except (BackendError, OSError, MemoryError, lmdb.Error) as failure:
        sys.stdout.write(f"\n{json.dumps(_encode(failure))}\n")
        sys.stdout.flush()
        os._exit(_RAISED)


def _exit_with_parent() -> None:
    os.read(0, 1)
    os._exit(1)


def _encode(failure: BaseException) -> dict[str, Any]:
    if isinstance(failure, lmdb.Error):
        failure = from_lmdb(failure, Path("the store"))
    if isinstance(failure, MemoryError):
        failure = OSError(errno.ENOMEM, os.strerror(errno.ENOMEM))
    if isinstance(failure, CorruptionError):
        return {"damaged": str(failure.path), "found": failure.found, "remedy": failure.remedy}
    if isinstance(failure, OSError):
        return {"errno": failure.errno, "text": failure.strerror, "path": failure.filename}
    return {"kind": type(failure).__name__, "text": str(failure)}


def _decode(fields: dict[str, Any]) -> Exception:
    if "damaged" in fields:
        return CorruptionError(Path(fields["damaged"]), fields["found"], fields["remedy"])
    if "errno" in fields:
        return OSError(fields["errno"], fields["text"], fields["path"])
    return _KINDS.get(fields["kind"], BackendError)(fields["text"])
