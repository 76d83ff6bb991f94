"""Makes lists and hashes take the route of the decompression thread, with little data and on any machine."""

from concurrent.futures import Future, ThreadPoolExecutor
from threading import Semaphore

from raftkv.state.mvcc import decompression


class Late(ThreadPoolExecutor):
    """Never begins a job, so the event loop does it in its next step."""

    def submit(self, *_arguments):
        return Future()


class Prompt(ThreadPoolExecutor):
    """Has finished each job before the event loop continues."""

    def submit(self, function, *arguments):
        future = Future()
        try:
            future.set_result(function(*arguments))
        except Exception as failure:
            future.set_exception(failure)
        return future


class Inline(ThreadPoolExecutor):
    """Does each job in the thread that submits it."""

    def submit(self, function, *arguments):
        future = Future()
        future.set_result(function(*arguments))
        return future


def replacements(executor, max_jobs=1 << 60):
    """(module, attribute, value) for offering every step to this executor."""
    worker = decompression.Worker()
    worker.is_available, worker._executor, worker._slots = True, executor, Semaphore(max_jobs)
    return [(decompression, "MIN_BYTES", 0), (decompression, "WORKER", worker)]


def install(monkeypatch, executor, **options):
    for each in replacements(executor, **options):
        monkeypatch.setattr(*each)
