"""The blocking client under gevent, and in the workers of gunicorn and Celery."""

import importlib.util
import os
import signal
import socket
import subprocess
import sys
import threading
import urllib.request
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager, suppress
from pathlib import Path

import pytest

from raftkv.client import Client
from raftkv.rpc.http2.frames import settings
from tests.support.manual import ROOT
from tests.support.waiting import wait_until

APP = "tests.e2e.client.worker_app"

pytestmark = pytest.mark.skipif(
    not all(map(importlib.util.find_spec, ("gevent", "gunicorn", "celery"))),
    reason="gevent, gunicorn or Celery is missing: pip install --group workers",
)


@pytest.fixture
def environ(endpoint: str) -> Iterator[dict[str, str]]:
    """Names the member, and a server that completes the HTTP/2 handshake and then never responds."""
    accepted: list[socket.socket] = []

    def greet() -> None:
        try:
            while True:
                accepted.append(server.accept()[0])
                with suppress(ConnectionError):
                    accepted[-1].sendall(settings({}))
        except OSError:
            pass  # shut down

    with socket.create_server(("127.0.0.1", 0)) as server:
        thread = threading.Thread(target=greet)
        thread.start()
        yield os.environ | {"ETCDCTL_ENDPOINTS": endpoint, "SILENT_ENDPOINT": f"127.0.0.1:{server.getsockname()[1]}"}
        server.shutdown(socket.SHUT_RDWR)
        thread.join()
    for each in accepted:
        each.close()


@contextmanager
def running(arguments: list[str], environ: dict[str, str], pass_fds: tuple[int, ...] = ()) -> Iterator[None]:
    command = [sys.executable, "-m", *arguments]
    with subprocess.Popen(command, env=environ, cwd=ROOT, pass_fds=pass_fds, start_new_session=True) as process:
        try:
            yield
        finally:
            os.killpg(process.pid, signal.SIGKILL)


@pytest.mark.parametrize(
    ("flags", "together"),
    [
        ("--worker-class=sync --workers=2 --preload", 2),
        ("--worker-class=gthread --threads=12 --preload", 12),
        ("--worker-class=gevent", 20),
        ("--worker-class=gevent --preload", 20),  # gevent patches only after the import and the fork
    ],
)
def test_gunicorn(client: Client, environ: dict[str, str], tmp_path: Path, flags: str, together: int) -> None:
    opener = urllib.request.build_opener(urllib.request.ProxyHandler({}))

    def request(number: int) -> None:
        opener.open(f"http://127.0.0.1:{listener.getsockname()[1]}/?{number},{together}", timeout=90).close()

    environ |= {"HOME": str(tmp_path), "XDG_RUNTIME_DIR": str(tmp_path)}  # for its control socket
    with socket.create_server(("127.0.0.1", 0)) as listener, ThreadPoolExecutor(together) as threads:
        arguments = ["gunicorn", f"--bind=fd://{listener.fileno()}", *flags.split(), f"{APP}:wsgi"]
        with running(arguments, environ, (listener.fileno(),)):
            list(threads.map(request, range(together)))
    assert int(client.get("count").text) == client.count(prefix="done/") == together


@pytest.mark.parametrize(("pool", "together"), [("prefork", 2), ("threads", 12), ("gevent", 20), ("solo", 1)])
def test_celery(client: Client, environ: dict[str, str], tmp_path: Path, pool: str, together: int) -> None:
    environ |= {"BROKER_DIRECTORY": str(tmp_path), "TOGETHER": str(together)}
    flags = [f"--pool={pool}", f"--concurrency={together}", "--without-mingle", "--without-gossip"]
    with running(["celery", f"--app={APP}:celery", "worker", *flags], environ):
        wait_until("all are done", lambda: client.get("failed") or client.count(prefix="done/") == together, 90)
    assert client.get("failed") is None
    assert int(client.get("count").text) == together


_GREENLETS = """
from gevent import monkey; monkey.patch_all()
import gevent, os
from raftkv.client import Client, OutcomeUnknown, Unavailable

client = Client.from_env(timeout=60)
silent = Client(os.environ["SILENT_ENDPOINT"], timeout=600)

def interrupted(call):
    with gevent.Timeout(0.05, False):
        call()
        raise AssertionError("the call returned")

with client.watch("a") as changes, client.lock("l", ttl=600) as lock:
    calls = [changes.next, lock.wait_lost, client.lock("l").acquire, *[lambda: silent.get("a")] * 20]
    greenlets = [gevent.spawn(interrupted, call) for call in calls]
    greenlets += [gevent.spawn(client.put, f"k/{number}", "") for number in range(200)]
    gevent.joinall(greenlets, raise_error=True)

    if (child := os.fork()) == 0:  # greenlets survive a fork, and must leave the parent's sockets alone
        client.put("a", "child")
        is_fine = changes.next(60).text == "child" and not lock.is_lost
        client.close()
        os._exit(not is_fine)
    assert os.waitpid(child, 0)[1] == 0
    while (event := changes.next(0)) is None:
        pass
    print(event.text, client.count(prefix="k/"))
client.close()
silent.close()
"""


def test_gevent_timeouts_and_forks(environ: dict[str, str]) -> None:
    command = [sys.executable, "-c", _GREENLETS]
    done = subprocess.run(command, env=environ, capture_output=True, text=True, timeout=90, check=False)
    assert (done.stdout, done.stderr) == ("child 200\n", "")
