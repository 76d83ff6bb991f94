"""deploy/in_image/config.py: where the Compose files put the members' data, and whether it is there."""

import json

import pytest

from deploy.in_image.config import describe

DATA_DIR = "/var/lib/raftkv"
PASSWORD = {"type": "bind", "source": "/dev/null", "target": "/run/raftkv-root/password"}


def files(source="data1", target=DATA_DIR, **settings):
    """What Compose prints for one member."""
    volumes = [{"source": source.replace("$", "$$"), "target": target}] if source else []
    environment = {"ETCD_INITIAL_CLUSTER": "node1=https://node1.peer.internal:2381", **settings}
    node = {"image": "raftkv:local", "environment": environment, "volumes": [*volumes, PASSWORD]}
    services = {"node1": node, "prometheus": {"ports": [{"published": "9090"}]}, "nodered": {}}
    return json.dumps({"services": services, "volumes": {"data1": {"name": "blue_data1"}}}, indent=2) + "\n"


def started(mounts=(), binds=(), labels=None, directory=""):
    """What the engine prints for its container. Go escapes the ampersand."""
    return f"node1|{directory}|{json.dumps(mounts)} {json.dumps(binds)} {json.dumps(labels)}\n".replace("&", "\\u0026")


def test_the_facts_of_a_project():
    facts = describe("blue", files(ETCD_ADVERTISE_CLIENT_URLS="https://127.0.0.1:2379"))
    wanted = {"members": "node1", "size": "3", "peer-scheme": "https", "client-scheme": "https", "data": "blue_data1"}
    wanted |= {"shared": "", "moved": "", "node1.image": "raftkv:local", "prometheus.port": "9090"}
    assert wanted.items() <= facts.items()


def test_the_files_of_another_application_have_no_peers():
    facts = describe("shop", '{"services": {"node1": {"image": "node"}}}')
    assert (facts["peer-scheme"], facts["data"]) == ("", "")


@pytest.mark.parametrize(
    ("target", "data"), [("/var/lib", "/ssd"), ("/var/lib/raftkv/", "/ssd"), ("/var/lib/raft", ""), ("/etc", "")]
)
def test_the_data_is_in_the_mount_above_its_directory(target, data):
    facts = describe("blue", files("/ssd", target))
    assert facts["data"] == facts["shared"] == data


@pytest.mark.parametrize("path", ["/my data", "/R&D/#1: 'a'|\"b\"", "/$HOME", "/donn\xe9es"])
def test_data_stays_wherever_the_engine_records_its_path(path):
    inside_a_vm = [{"Source": f"/host_mnt{path}"}]
    for mounts in (
        started([{"Source": path}]),
        started(inside_a_vm, [f"{path}:{DATA_DIR}:rw"]),
        started(inside_a_vm, labels={"desktop.docker.io/binds/0/Source": path}),
    ):
        assert describe("blue", files(path) + mounts)["moved"] == ""


@pytest.mark.parametrize(
    ("now", "before", "reason"),
    [
        (files(), started([{"Name": "blue_data10"}]), "put the data of node1 into blue_data1, where it is not"),
        (files("/ssd"), started(binds=[f"/ssd/old:{DATA_DIR}:rw"]), "into /ssd, where"),
        (files(""), started(binds=[f"/ssd:{DATA_DIR}:rw"]), "into no volume"),
        (files(ETCD_DATA_DIR=f"{DATA_DIR}/new"), started([{"Name": "blue_data1"}]), "but ETCD_DATA_DIR is now"),
        (files(), started([{"Name": "blue_data1"}], directory=f"{DATA_DIR}/old"), f"is in {DATA_DIR}/old"),
    ],
    ids=["volume", "directory", "no volume", "setting added", "setting removed"],
)
def test_data_that_would_be_left_behind_is_reported(now, before, reason):
    assert reason in describe("blue", now + before)["moved"]


@pytest.mark.parametrize(("source", "is_elsewhere"), [("continuous-backup", False), ("/backup", True), ("nas", True)])
def test_a_backup_in_another_place_is_noticed(source, is_elsewhere):
    service = {"volumes": [{"source": source, "target": DATA_DIR}, PASSWORD | {"read_only": True}]}
    facts = describe("blue", json.dumps({"services": {"continuous-backup": service}}))
    assert bool(facts["backup-elsewhere"]) == is_elsewhere
