"""Replaces the operating system for raftkv while a simulation runs.

Calls that modify files go through the calling member's simulated disk. Clocks, random numbers and threads are simulated
too. Code outside simulated processes, such as pytest, keeps the real ones.
"""

from __future__ import annotations

import errno
import os
import random
import secrets
import shutil
import sys
import tempfile
import threading
import time
from collections import deque
from collections.abc import Callable, Iterator
from contextlib import AbstractContextManager, nullcontext
from hashlib import sha512
from pathlib import Path
from queue import SimpleQueue
from resource import struct_rusage
from types import SimpleNamespace
from typing import TYPE_CHECKING, Any, Final

import bcrypt
import lmdb
from greenlet import GreenletExit

from raftkv import steps
from raftkv.storage.backend.snapshot import child_process
from raftkv.storage.backend.space import reader_table
from raftkv.storage.wal.kernel_sync import KernelSync
from raftkv.system.compiled import IS_COMPILED
from tests.sim.replacement import Replacement, replaced
from tests.sim.world import Thread

if TYPE_CHECKING:
    from tests.sim.world import World

# The real functions: see `_in_modules`.
_monotonic, _perf_counter = time.monotonic, time.perf_counter

CHILD_S: Final = (0.01, 0.3)
"""Minimum and maximum duration of work in a child process."""
EPOCH_S: Final = 1_700_000_000
"""The wall clock time at the start of a simulation."""

Call = Callable[..., Any]


def installed(world: World, others: dict[object, object]) -> AbstractContextManager[None]:
    """`others` maps additional objects that raftkv's modules have imported to their replacements."""
    calls = _Calls(world)
    in_os = [(os, name, wrap(calls, getattr(os, name))) for name, wrap in _CALLS.items()]
    fakes = _fakes(world)
    no_page_faults = (steps, "getrusage", lambda _who: struct_rusage([steps._major_faults] * 16))
    return replaced([*in_os, no_page_faults, *_in_modules(fakes), *_wherever_imported({**fakes, **others})])


def _in_modules(fakes: dict[Any, Any]) -> Iterator[Replacement]:
    """Compiled modules bind imported modules once, so the attributes of those modules are patched instead."""
    if IS_COMPILED:
        clock, threads = fakes[time], fakes[threading]
        for name in ("time", "monotonic", "perf_counter"):
            yield time, name, getattr(clock, name)
        for name in ("Thread", "Lock"):
            yield threading, name, getattr(threads, name)


def _wherever_imported(fakes: dict[object, object]) -> Iterator[Replacement]:
    by_id = {id(real): fake for real, fake in fakes.items()}
    for module_name, module in sys.modules.items():
        if module_name.startswith(("raftkv.", "chaos.")):
            for name, value in vars(module).items():
                if id(value) in by_id:
                    yield module, name, by_id[id(value)]


# --- files ------------------------------------------------------------------------------------------------------------


class _Calls:
    """Each method builds the replacement for a function of `os`."""

    def __init__(self, world: World) -> None:
        self._world = world

    def _process(self) -> Any:
        """The member that makes this call; None for the simulation itself and for the clients."""
        process = self._world.process
        if process is None or process.disk is None:
            return None
        if process.ended:
            raise GreenletExit  # it is only unwinding
        return process

    def open(self, real: Call) -> Call:
        def opened(path: Any, flags: int, *args: Any, **kwargs: Any) -> int:
            process = self._process()
            if process is None:
                return real(path, flags, *args, **kwargs)
            if flags & (os.O_CREAT | os.O_TRUNC):
                process.disk.before_write()
            descriptor: int = real(path, flags, *args, **kwargs)
            process.descriptors.add(descriptor)
            if flags & os.O_CREAT:
                process.disk.on_names_changed(path)
            return descriptor

        return opened

    def dup(self, real: Call) -> Call:
        def duplicated(descriptor: int) -> int:
            process = self._process()
            copy: int = real(descriptor)
            if process is not None:
                process.descriptors.add(copy)
            return copy

        return duplicated

    def fdopen(self, real: Call) -> Call:
        def wrapped(descriptor: int, *args: Any, **kwargs: Any) -> Any:
            process = self._process()
            file = real(descriptor, *args, **kwargs)
            if process is not None:  # the file object closes it, without going through `os`
                process.descriptors.discard(descriptor)
                process.files.append(file)
            return file

        return wrapped

    def close(self, real: Call) -> Call:
        def closed(descriptor: int) -> None:
            process = self._process()
            if process is not None:
                process.descriptors.discard(descriptor)
            real(descriptor)

        return closed

    def write(self, real: Call) -> Call:
        def written(descriptor: int, data: Any, *args: int) -> Any:
            process = self._process()
            if process is not None:
                process.disk.before_write()
                if process.disk.space.is_full:
                    size = sum(map(len, data)) if isinstance(data, list) else len(data)
                    at = args[0] if args else os.lseek(descriptor, 0, os.SEEK_CUR)
                    process.disk.reserve(descriptor, at + size)
            return real(descriptor, data, *args)

        return written

    def truncate(self, real: Call) -> Call:
        def truncated(descriptor: int, size: int) -> None:
            process = self._process()
            if process is not None:
                process.disk.before_write()
            real(descriptor, size)

        return truncated

    def fallocate(self, real: Call) -> Call:
        def reserved(descriptor: int, offset: int, length: int) -> None:
            process = self._process()
            if process is None:
                real(descriptor, offset, length)
                return
            process.disk.before_write()
            process.disk.reserve(descriptor, offset + length)
            if offset + length > os.fstat(descriptor).st_size:
                self._truncate(descriptor, offset + length)  # sparse: allocating would only cost time

        self._truncate = os.ftruncate
        return reserved

    def sync(self, real: Call) -> Call:
        def synced(descriptor: int) -> None:
            process = self._process()
            if process is None:
                real(descriptor)
                return
            process.disk.before_write()
            process.disk.sync(descriptor)

        return synced

    def advise(self, real: Call) -> Call:
        def advised(descriptor: int, offset: int, length: int, advice: int) -> None:
            process = self._process()
            if process is not None and advice == os.POSIX_FADV_DONTNEED:
                process.disk.forget_cache(descriptor)

        return advised

    def change_names(self, real: Call) -> Call:
        def changed(*args: Any, **kwargs: Any) -> None:
            process = self._process()
            if process is None:
                real(*args, **kwargs)
                return
            process.disk.before_write()
            real(*args, **kwargs)
            process.disk.on_names_changed(*args[: 2 if real in _OF_TWO_NAMES else 1])

        return changed

    def ignore(self, _real: Call) -> Call:
        return lambda *_args: None

    def free_space(self, real: Call) -> Call:
        def statvfs(where: Any) -> Any:
            process = self._process()
            if process is None:
                return real(where)
            blocks = 0 if process.disk.space.is_full else 1 << 20
            return os.statvfs_result((4096, 4096, 1 << 20, blocks, blocks, 0, 0, 0, 0, 255))

        return statvfs


_OF_TWO_NAMES: Final = (os.rename, os.link)
_CALLS: Final[dict[str, Callable[[_Calls, Call], Call]]] = {
    "open": _Calls.open,
    "dup": _Calls.dup,
    "fdopen": _Calls.fdopen,
    "close": _Calls.close,
    "write": _Calls.write,
    "pwrite": _Calls.write,
    "pwritev": _Calls.write,
    "posix_fallocate": _Calls.fallocate,
    "ftruncate": _Calls.truncate,
    "fsync": _Calls.sync,
    "fdatasync": _Calls.sync,
    "posix_fadvise": _Calls.advise,
    "rename": _Calls.change_names,
    "link": _Calls.change_names,
    "unlink": _Calls.change_names,
    "mkdir": _Calls.change_names,
    "rmdir": _Calls.change_names,
    "sched_setscheduler": _Calls.ignore,
    "statvfs": _Calls.free_space,
    "fstatvfs": _Calls.free_space,
}


# --- clocks, random numbers, threads ----------------------------------------------------------------------------------


def _fakes(world: World) -> dict[object, object]:
    """Objects that raftkv imports -> their replacements."""
    return {
        time: _Time(world),
        time.perf_counter: lambda: running(world).precise_clock(),
        time.monotonic: _Time(world).monotonic,
        random: _Random(world),
        secrets: _Random(world),
        threading: SimpleNamespace(
            Thread=lambda target, args=(), name="", daemon=False: Thread(
                world, running(world), (lambda: target(*args)) if args else target
            ),
            Event=threading.Event,
            Condition=lambda: _Condition(world),
            Lock=lambda: _Lock(world),
        ),
        SimpleQueue: lambda: _Queue(world),
        KernelSync: _KernelSyncs(world),
        lmdb: _Lmdb(world),
        bcrypt: SimpleNamespace(gensalt=lambda rounds, prefix: b"$2b$%02d$" % rounds, hashpw=_hashpw, checkpw=_checkpw),
        child_process.run_in_child: _in_child(world),
        reader_table.placed: _reader_table_on_disk,
    }


def _reader_table_on_disk(directory: Path, slots: int) -> AbstractContextManager[tuple[Path, int]]:
    """A simulated machine has no /dev/shm."""
    return nullcontext((directory, reader_table._allocate(directory / "lock.mdb", slots)))


def _in_child(world: World) -> Call:
    """Runs the function immediately and then sleeps, so that the member can meanwhile change what was read."""

    def run_in_child(_doing: str, function: Call, *arguments: Any, **_options: Any) -> Any:
        result = function(*arguments)
        if world.thread is not None and not world.thread.has_loop:
            world.sleep(running(world).rng.uniform(*CHILD_S))
        return result

    return run_in_child


def running(world: World) -> Any:
    """The currently running process."""
    assert world.process is not None, "only simulated processes run raftkv"
    return world.process


def _hashpw(password: bytes, salt: bytes) -> bytes:
    """A fast, deterministic replacement for bcrypt."""
    return salt[:7] + sha512(password).hexdigest()[:53].encode()


def _checkpw(password: bytes, hashed: bytes) -> bool:
    return _hashpw(password, hashed) == hashed


class _Time:
    def __init__(self, world: World) -> None:
        self._world = world

    def time(self) -> float:
        world = self._world
        error_s = 0.0 if world.process is None else world.clock_errors_s.get(world.process.name, 0.0)
        return EPOCH_S + world.now_s + error_s

    def monotonic(self) -> float:
        process = self._world.process
        return _monotonic() if process is None else process.clock()

    def clock_gettime(self, _clock: int) -> float:
        """Client leases use CLOCK_BOOTTIME, which equals the monotonic clock here."""
        return self.monotonic()

    def perf_counter(self) -> float:
        process = self._world.process
        return _perf_counter() if process is None else float(process.precise_clock())


class _Random:
    """Replaces the modules `random` and `secrets`."""

    def __init__(self, world: World) -> None:
        self._world = world

    Random = random.Random

    def __getattr__(self, name: str) -> Any:
        rng = running(self._world).rng
        if name == "SystemRandom":
            return lambda: rng
        return getattr(rng, {"randbits": "getrandbits", "token_bytes": "randbytes"}.get(name, name))


class _Queue:
    """`queue.SimpleQueue`."""

    def __init__(self, world: World) -> None:
        self._world = world
        self._items: deque[Any] = deque()
        self._waiting: Thread | None = None

    def put(self, item: Any) -> None:
        self._items.append(item)
        if self._waiting is not None:
            self._world.wake(self._waiting)

    def get(self) -> Any:
        while not self._items:
            self._waiting = self._world.thread
            self._world.wait()
            self._waiting = None
        return self._items.popleft()

    def empty(self) -> bool:
        return not self._items


class _Lock:
    """`threading.Lock`."""

    def __init__(self, world: World) -> None:
        self._world = world
        self._is_held = False
        self._waiting: deque[Thread] = deque()

    def acquire(self, blocking: bool = True) -> bool:
        while self._is_held:
            if not blocking:
                return False
            assert self._world.thread is not None
            self._waiting.append(self._world.thread)
            self._world.wait()
        self._is_held = True
        return True

    def locked(self) -> bool:
        return self._is_held

    def __enter__(self) -> None:
        self.acquire()

    def __exit__(self, *_failure: object) -> None:
        self.release()

    def release(self) -> None:
        self._is_held = False
        if self._waiting:
            self._world.wake(self._waiting.popleft())


class _Condition:
    """`threading.Condition`. Its lock is never held while a thread waits for something else."""

    def __init__(self, world: World) -> None:
        self._world = world
        self._waiting: list[Thread] = []

    def __enter__(self) -> None: ...

    def __exit__(self, *_failure: object) -> None: ...

    def wait_for(self, predicate: Callable[[], bool]) -> None:
        while not predicate():
            assert self._world.thread is not None
            self._waiting.append(self._world.thread)
            self._world.wait()

    def notify_all(self) -> None:
        waiting, self._waiting = self._waiting, []
        for each in waiting:
            self._world.wake(each)


class _KernelSyncs:
    """Replaces the class `KernelSync`, which is unavailable on some machines."""

    def __init__(self, world: World) -> None:
        self._world = world

    def open(self) -> _KernelSync | None:
        process = running(self._world)
        return _KernelSync(self._world) if process.rng.random() < 0.7 else None


class _KernelSync:
    def __init__(self, world: World) -> None:
        self._world = world
        self._process = running(world)
        self._thread: Thread | None = None
        self._failure: OSError | None = None

    def fileno(self) -> int:
        return -id(self)

    def submit(self, descriptor: int) -> None:
        self._thread = Thread(self._world, self._process, lambda: self._sync(descriptor))
        self._thread.start()

    def _sync(self, descriptor: int) -> None:
        self._failure = None
        try:
            os.fdatasync(descriptor)
        except OSError as failure:
            self._failure = failure
        self._process.loop.on_readable(self.fileno())

    def finish(self) -> None:
        thread, self._thread = self._thread, None
        if thread is not None:
            thread.join()
        failure, self._failure = self._failure, None
        if failure is not None:
            raise failure

    def close(self) -> None:
        self.finish()


class _Lmdb:
    """Replaces the module `lmdb`. Tracks open environments so that they are closed when the process exits."""

    def __init__(self, world: World) -> None:
        self._world = world

    def open(self, path: bytes, **settings: Any) -> Any:
        process = running(self._world)
        if not settings.get("readonly"):
            _check_disk_space(process.disk, path)
        try:
            store = lmdb.open(path, **settings)
        except lmdb.Error as rejection:
            if not settings.get("readonly") or "already open" not in str(rejection):
                raise
            with self._world.outside():
                store = _open_copy(path, process.disk.root.parent, settings)
        process.files.append(store)
        return store

    def __getattr__(self, name: str) -> Any:
        return getattr(lmdb, name)


def _open_copy(path: bytes, directory: Path, settings: dict[str, Any]) -> Any:
    """Open a copy for a simulated child process (`_in_child`): LMDB cannot open a file twice in one process."""
    with tempfile.NamedTemporaryFile(dir=directory) as copy:
        shutil.copyfile(path, copy.name)
        return lmdb.open(copy.name, **settings)


def _check_disk_space(disk: Any, path: bytes) -> None:
    """LMDB writes the first pages of an empty file itself, which fails on a full disk."""
    if disk.space.is_full and os.path.exists(path) and os.path.getsize(path) == 0:
        failure = lmdb.Error(f"{os.fsdecode(path)}: {os.strerror(errno.ENOSPC)}")
        failure.code = errno.ENOSPC
        raise failure
