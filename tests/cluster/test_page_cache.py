"""Whatever has read or written the data file, a member writes only the pages that it changes."""

import mmap
import re
import shutil
from pathlib import Path
from random import Random

import pytest

from raftkv.client import Client, Op
from raftkv.system.page_cache import drop_page_cache, is_cached
from tests.support.cli import run_cli
from tests.support.salvage import store_file
from tests.support.waiting import wait_until

pytestmark = [pytest.mark.slow, pytest.mark.beyond_etcd("about raftkv's data file")]
KEYS = [f"key/{number:05}" for number in range(8000)]


def put_all(client, keys):
    for at in range(0, len(keys), 100):
        client.txn().then(*(Op.put(key, Random(key).randbytes(3000)) for key in keys[at : at + 100])).commit()


def dirtied_bytes():
    return int(re.search(r"\bwrite_bytes: (\d+)", Path("/proc/thread-self/io").read_text())[1])


def bytes_dirtied_by_write(pages, offset):
    before = dirtied_bytes()
    pages[offset] ^= 0
    return dirtied_bytes() - before


def crash(server, _client):
    server.kill9()
    server.start()


def reboot(server, _client):
    server.terminate()
    with store_file(server.data_dir).open("rb") as file:
        drop_page_cache(file.fileno())
    server.start()


def copy(server, _client):
    server.terminate()
    with store_file(server.data_dir).open("rb") as file:
        drop_page_cache(file.fileno())
        file.read()
    server.start()


def snapshot(server, _client, form="etcd"):
    with store_file(server.data_dir).open("rb") as file:
        drop_page_cache(file.fileno())
    saved = str(server.data_dir.with_name("saved.db"))
    assert run_cli(["snapshot", "save", saved, f"--format={form}", f"--endpoints={server.endpoint}"]).returncode == 0
    return saved


def restore(server, client):
    saved = snapshot(server, client, "raftkv")
    server.terminate()
    shutil.rmtree(server.data_dir)
    assert run_cli(["snapshot", "restore", saved, *server.config().restore_flags()]).returncode == 0
    server.start()


def defragment(_server, client):
    client.maintenance.defragment()


@pytest.mark.parametrize("event", [crash, reboot, copy, snapshot, restore, defragment])
def test_the_store_is_cached_in_single_pages(raftkv_server, event):
    server = raftkv_server
    with Client(server.endpoint, timeout=60) as client:
        put_all(client, KEYS)
        server.terminate()
        server.start()
        event(server, client)
        with store_file(server.data_dir).open("r+b") as file:
            # Readahead would begin behind the meta pages.
            offsets = [*range(16 << 10, 256 << 10, 16 << 10), *range(1 << 20, 30 << 20, 1 << 20)]
            wait_until("it is prefetched", lambda: all(is_cached(file.fileno(), each) for each in offsets))
            assert len(client.range(prefix="key/")) == len(KEYS)
            server.terminate()
            with mmap.mmap(file.fileno(), 0) as pages:
                dirtied = [bytes_dirtied_by_write(pages, each) for each in offsets]
            assert sum(dirtied) <= (len(offsets) + 29) * mmap.PAGESIZE
            assert sum(each > mmap.PAGESIZE for each in dirtied) <= 2, "a write may also dirty the inode"
