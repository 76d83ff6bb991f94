"""An application for gunicorn and Celery, which run it for test_workers.py."""

import os
from typing import Any

from raftkv.client import Client, OutcomeUnknown, Transaction, Unavailable

EXPIRES_S = 0.05
client = Client.from_env(timeout=60)
silent = Client(os.environ["SILENT_ENDPOINT"], timeout=EXPIRES_S)
boot_lock = client.lock(f"boot/{os.getpid()}", ttl=600)
boot_lock.acquire()  # with --preload, and in Celery's prefork pool, the workers inherit all this


def increment(txn: Transaction) -> None:
    kv = txn.get("count")
    txn.put("count", str(int(kv.text) + 1 if kv else 1))


def work(number: int, together: int) -> None:
    """Uses every kind of waiting. It finishes only if `together` jobs run at the same time."""
    boot_lock.check()
    with client.cache("arrived/") as arrived:
        client.put(f"arrived/{number}", "", ttl=600)
        assert arrived.wait_for(lambda: len(arrived.values()) >= together, 60)
    with client.lock("job") as lock, client.watch("count") as changes:
        assert changes.next(timeout=EXPIRES_S) is None
        assert not lock.wait_lost(EXPIRES_S)
        client.transact(increment)
        assert changes.next(timeout=60)
    try:
        silent.put("a", "1")
    except (OutcomeUnknown, Unavailable):
        client.put(f"done/{number}", "")


def wsgi(environ: dict[str, Any], start_response: Any) -> list[bytes]:
    work(*map(int, environ["QUERY_STRING"].split(",")))
    start_response("200 OK", [])
    return []


if broker := os.environ.get("BROKER_DIRECTORY"):
    from celery import Celery
    from celery.signals import task_failure, worker_ready

    celery = Celery(broker="filesystem://")
    folders = {"data_folder_in": broker, "data_folder_out": broker, "control_folder": f"{broker}/control"}
    celery.conf.broker_transport_options = folders | {"polling_interval": 0.02}
    celery.conf.worker_prefetch_multiplier = 0
    task = celery.task(work, name="work")

    @worker_ready.connect
    def send_jobs(**_: object) -> None:
        for number in range(int(os.environ["TOGETHER"])):
            task.delay(number, int(os.environ["TOGETHER"]))

    @task_failure.connect
    def report(exception: Exception, **_: object) -> None:
        client.put("failed", repr(exception))
