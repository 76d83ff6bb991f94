"""deploy/compose.direct.yaml: without Toxiproxy, each member listens at its peer URL."""

from __future__ import annotations

import yaml

from raftkv.config.loader import load
from raftkv.config.model import Config
from tests.e2e.deploy.compose_support import DEPLOY, aliases, image_environment, members, of_files, project

TREE = of_files(("compose.yaml", "compose.direct.yaml"))


def settings() -> dict[str, Config]:
    return {
        name: load([], image_environment() | {key: str(value) for key, value in service["environment"].items()})
        for name, service in members(TREE).items()
    }


def test_each_listens_at_its_peer_url_and_has_its_host_name() -> None:
    for name, config in settings().items():
        (dialled,) = config.initial_advertise_peer_urls
        (listens,) = config.listen_peer_urls
        assert listens.port == dialled.port
        assert members(TREE)[name]["networks"] == {"clients": {"aliases": [dialled.host]}}
        assert aliases(members(TREE)[name], "clients") == [dialled.host]
        assert len({url.port for url in (listens, *config.listen_client_urls, *config.listen_metrics_urls)}) == 3


def test_nothing_needs_toxiproxy() -> None:
    assert TREE["services"]["toxiproxy"]["profiles"] == ["toxiproxy"]
    assert not any(service.get("depends_on") for service in members(TREE).values())


def test_volumes_work_with_and_without_toxiproxy() -> None:
    """A cluster remembers the peer URLs of its members."""
    with_proxies = members(project("three"))
    for name, service in members(TREE).items():
        for variable in ("ETCD_INITIAL_CLUSTER", "ETCD_INITIAL_ADVERTISE_PEER_URLS"):
            assert service["environment"][variable] == with_proxies[name]["environment"][variable]
        assert service["volumes"] == with_proxies[name]["volumes"]


def test_prometheus_scrapes_the_metrics_ports() -> None:
    mounts = dict(mount.split(":")[1::-1] for mount in TREE["services"]["prometheus"]["volumes"])
    (group,) = yaml.safe_load((DEPLOY / mounts["/etc/prometheus-targets/members.yaml"]).read_text())
    probes = [f"{name}:{config.listen_metrics_urls[0].port}" for name, config in settings().items()]
    assert group["targets"] == probes
