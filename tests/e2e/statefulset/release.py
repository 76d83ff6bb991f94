"""A stand-in for Helm around a `StatefulSet`. The hooks are real, and run in this process."""

import itertools
import threading
from contextlib import contextmanager, suppress

from raftkv.client import EtcdError
from raftkv.tools.statefulset import kubernetes
from tests.support.cli import run_raising
from tests.support.patience import PATIENCE_S
from tests.support.waiting import wait_until

_HASHES = ("--release-hash=db", "--claim-hash=20Gi")


class Release:
    def __init__(self, cluster, monkeypatch):
        self.cluster = cluster
        for name, value in cluster.variables.items():
            monkeypatch.setenv(name, value)
        monkeypatch.setattr(kubernetes, "SERVICE_ACCOUNT", cluster.api.account / "hook")

    def before(self, size, *flags, template="first", wait_s=2 * PATIENCE_S):
        """Raises StartError."""
        self.run(size, "--hook=before", *_HASHES, f"--template-hash={template}", *flags, wait_s=wait_s)

    def after(self, size, *flags, wait_s=2 * PATIENCE_S):
        """Raises StartError."""
        self.run(size, "--hook=after", *flags, wait_s=wait_s)

    def run(self, size, *flags, wait_s=2 * PATIENCE_S):
        connection = (*self.cluster.flags(range(size)), f"--command-timeout={PATIENCE_S}s")
        assert run_raising("statefulset", "resize", str(size), f"--wait={wait_s}s", *connection, *flags) == 0

    def apply(self, size, **options):
        self.cluster.set_members(size)
        self.cluster.scale(size, **options)

    def install(self, size):
        self.apply(size)
        self.after(size)

    def upgrade(self, size):
        self.before(size)
        self.install(size)


@contextmanager
def writing(cluster):
    """Puts keys during the block. Afterwards every pod must have each one that was acknowledged."""
    acknowledged, stop = set(), threading.Event()

    def write():
        with cluster.client(*range(5)) as client:
            for key in (f"written/{number}".encode() for number in itertools.count()):
                with suppress(EtcdError):
                    client.put(key, "")
                    acknowledged.add(key)
                if stop.wait(0.02):
                    return

    thread = threading.Thread(target=write)
    thread.start()
    try:
        wait_until("a write is acknowledged", lambda: acknowledged)
        yield
    finally:
        stop.set()
        thread.join()
    for ordinal in cluster.running:
        with cluster.client(ordinal) as client:
            assert acknowledged <= {each.key for each in client.scan(prefix="written/")}, ordinal
