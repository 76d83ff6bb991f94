"""Takes the screenshots for the docs: python -m tests.e2e.console.pictures docs/images [partition]

With `partition`, only those of a partition, one of which is in the README.
"""

from __future__ import annotations

import json
import sys
import threading
import time
from contextlib import suppress
from itertools import cycle
from pathlib import Path

from raftkv.client import Client, EtcdError
from raftkv.display.kube.schema import message_type, parsed_envelope
from raftkv.testing import Cluster
from tests.e2e.console.browser_support import Browser, url_of
from tests.support.patience import PATIENCE_S

DEPLOYMENT = "/registry/deployments/shop/web"
SETTINGS = "/shop/config/web"
WARM_UP_S = 65
SETTLE_S = 10


def deployment(image: str, replicas: int, manager: str) -> bytes:
    kind = message_type("apps/v1", "Deployment")
    assert kind is not None
    found = kind()
    found.metadata.name, found.metadata.namespace = "web", "shop"
    found.metadata.labels["app"] = "web"
    entry = found.metadata.managedFields.add(manager=manager, operation="Update")
    entry.time.seconds = int(time.time())
    entry.fieldsV1.Raw = json.dumps({"f:spec": {"f:replicas": {}}}).encode()
    found.spec.replicas = replicas
    found.spec.template.spec.containers.add(name="web", image=image).ports.add(containerPort=8080)
    envelope = type(parsed_envelope(b""))(
        typeMeta={"apiVersion": "apps/v1", "kind": "Deployment"}, raw=found.SerializeToString()
    )
    return b"k8s\0" + envelope.SerializeToString()


def fill(client: Client) -> None:
    for number in range(400):
        client.put(f"/registry/pods/{'shop' if number % 3 else 'kube-system'}/web-{number}", bytes(4000))
    for number in range(60):
        client.put(f"/registry/leases/kube-node-lease/node-{number}", bytes(300))
        client.put(f"/registry/events/shop/web.{number}", bytes(900))
    for number in range(300):
        client.put(f"users/{number}/profile", bytes(500))
    client.put("/shop/config/currency", "EUR")
    client.put(SETTINGS, json.dumps({"replicas": 3, "canary": False, "hosts": ["shop.example"], "timeout": "5s"}))
    client.put(DEPLOYMENT, deployment("registry.example/web:1.4", 2, "kubectl"))
    client.put(DEPLOYMENT, deployment("registry.example/web:1.5", 2, "helm"))
    client.put(DEPLOYMENT, deployment("registry.example/web:1.5", 5, "kube-controller-manager"))


def work(cluster: Cluster, done: threading.Event) -> None:
    with cluster.client(timeout=PATIENCE_S) as client, client.watch(prefix="/registry/leases/") as leases:
        users = cycle(range(300))
        while not done.is_set():
            for number in range(20):
                with suppress(EtcdError):  # the leader is killed
                    client.put(f"/registry/leases/kube-node-lease/node-{number}", bytes(300))
                    client.get(f"/registry/pods/shop/web-{number}")
                    client.get(f"users/{next(users)}/profile")
                    leases.next(0)
                time.sleep(0.01)


def main(directory: Path) -> None:
    directory.mkdir(exist_ok=True)
    with Cluster(3) as cluster, cluster.client() as client:
        fill(client)
        done = threading.Event()
        thread = threading.Thread(target=work, args=(cluster, done))
        thread.start()
        browser = Browser(1200, 900)
        endpoint = cluster.members[0].endpoint
        try:
            browser.open(endpoint)
            time.sleep(WARM_UP_S)

            def take(name: str, fragment: str, text: str) -> None:
                browser.go(fragment)
                browser.wait_for(text)
                time.sleep(1)
                browser.driver.save_screenshot(str(directory / f"console-{name}.png"))

            browser.driver.set_window_size(1200, 1000)
            take("overview", "#/", "is healthy")
            browser.driver.set_window_size(1200, 900)
            take("keys", f"{url_of('/registry/')}?order=size", "in total")
            take("find", "#/find/c2hvcC93ZWItMTk%3D", "Found in")  # shop/web-19
            take("value", url_of(SETTINGS), "Download")
            take("traffic", "#/traffic", "Writes/s")
            browser.go(url_of(DEPLOYMENT))
            revision = client.get(DEPLOYMENT).mod_revision
            browser.click(f"{revision:,}")
            browser.wait_for("+   replicas: 5")
            browser.driver.save_screenshot(str(directory / "console-key.png"))
            leader = cluster.wait_for_leader()
            browser.open(next(each for each in cluster if each is not leader).endpoint)
            leader.kill()
            browser.wait_for("needs attention.")
            leader.start()
            time.sleep(WARM_UP_S / 2)
            browser.driver.set_window_size(1200, 1150)
            browser.driver.execute_script("document.querySelector('.heading').scrollIntoView(); scrollBy(0, -16)")
            take("timeline", "#/", "was elected")
        finally:
            browser.close()
            done.set()
            thread.join()


def partitioned(directory: Path) -> None:
    with Cluster(5) as cluster:
        browser = Browser()
        try:
            browser.driver.execute_cdp_cmd("Emulation.setScrollbarsHidden", {"hidden": True})
            browser.set_viewport(1280, 800)
            cluster.partition(["m3", "m4"])
            for name, member, texts in (
                ("partition", "m1", ("3 of 5 members are reachable.", "is the leader", "up to date")),
                ("minority", "m3", ("no quorum here", "No leader")),
            ):
                browser.open(cluster[member].endpoint)
                browser.wait_for(*texts)
                time.sleep(SETTLE_S)
                height = browser.driver.execute_script("return document.querySelector('.findings').offsetTop")
                browser.set_viewport(1280, height)
                browser.driver.save_screenshot(str(directory / f"console-{name}.png"))
        finally:
            browser.close()


if __name__ == "__main__":
    if sys.argv[2:] != ["partition"]:
        main(Path(sys.argv[1]))
    partitioned(Path(sys.argv[1]))
