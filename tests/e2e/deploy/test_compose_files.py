"""deploy/compose*.yaml: the parts fit together, every link has its proxy, and no port is open to other machines."""

from __future__ import annotations

import itertools
import json
import re
import shutil
from pathlib import Path
from typing import Any

import pytest
import yaml

from raftkv.config.bootstrap import verify_bootstrap
from raftkv.config.inputs import SPELLINGS
from raftkv.config.loader import load
from raftkv.config.model import Config
from raftkv.config.root_password import reject_request_without_password
from raftkv.config.settings import env_name
from raftkv.errors import ConfigError
from tests.e2e.deploy.compose_support import (
    DEPLOY,
    PROJECTS,
    Tree,
    aliases,
    as_compose_reads,
    compose_command,
    image_environment,
    members,
    number_of,
    of_files,
    project,
)

SIZES = {"three": 3, "five": 5, "tls": 3}
ONE_SHOT = "certificates"
BACKUP, LINK = "continuous-backup", "client-link"
PASSWORD_VARIABLES = [
    f"{program}_{initial}ROOT_PASSWORD{file}"
    for program, initial, file in itertools.product(("RAFTKV", "ETCD"), ("", "INITIAL_"), ("", "_FILE"))
]
KNOWN = {env_name(name) for name in SPELLINGS}


@pytest.fixture(params=list(PROJECTS))
def name(request: pytest.FixtureRequest) -> str:
    chosen: str = request.param
    return chosen


@pytest.fixture
def tree(name: str) -> Tree:
    return project(name)


def long_running(tree: Tree) -> dict[str, Tree]:
    """All services but the one-shot one."""
    return {name: service for name, service in tree["services"].items() if name != ONE_SHOT}


def settings_of(service: Tree) -> Config:
    """As the member reads them: the image's environment, and over it that of the service."""
    given = image_environment() | {key: str(value) for key, value in service["environment"].items()}
    assert {name for name in given if name.startswith("ETCD_")} <= KNOWN
    return load([], given)


def proxies(tree: Tree) -> list[dict[str, Any]]:
    """The file that this project's Toxiproxy is given."""
    (mount,) = tree["services"]["toxiproxy"]["volumes"]
    source, target, _ = mount.split(":")
    assert f"-config={target}" in tree["services"]["toxiproxy"]["command"]
    parsed: list[dict[str, Any]] = json.loads((DEPLOY / source).read_text())
    return parsed


def test_settings_are_valid_and_consistent(tree: Tree, name: str) -> None:
    assert list(members(tree)) == [f"node{number}" for number in range(1, SIZES[name] + 1)]
    configs = {member: settings_of(service) for member, service in members(tree).items()}
    for member, config in configs.items():
        assert config.name == member
        assert config.feature_gates["LeaseCheckpoint"]
        assert set(config.initial_cluster) == set(configs)
        verify_bootstrap(config, resolver=lambda host: frozenset((host,)))
        (published,) = members(tree)[member]["ports"]
        assert [f"{url.host}:{url.port}:2379" for url in config.advertise_client_urls] == [published]
        assert {url.is_tls for url in (*config.listen_client_urls, *config.listen_peer_urls)} == {
            url.is_tls for url in (*config.advertise_client_urls, *config.initial_advertise_peer_urls)
        }
        assert not any(url.is_tls for url in config.listen_metrics_urls)  # for probes and Prometheus
    assert len({config.initial_cluster_token for config in configs.values()}) == 1


def test_advertised_client_urls_can_be_overridden(name: str) -> None:
    """By default the address follows the published port."""
    given = {"RAFTKV_ADDRESS_1": "node1:2379", "RAFTKV_PORT_2": "4002"}
    found = members(project(name, given))
    (first,) = settings_of(found["node1"]).advertise_client_urls
    (second,) = settings_of(found["node2"]).advertise_client_urls
    assert (first.host, first.port) == ("node1", 2379)
    assert (second.host, second.port) == ("127.0.0.1", 4002)


def test_monitoring_and_the_other_services_are_optional(tree: Tree) -> None:
    """An image that cannot be pulled keeps everything of the same `up` from starting."""
    extras = {name for name, service in tree["services"].items() if "profiles" in service}
    assert extras == {"prometheus", "grafana", BACKUP, LINK}
    for name, service in tree["services"].items():
        if name not in extras:
            assert not extras & set(service.get("depends_on", ()))


def test_every_ordered_pair_has_one_proxy(tree: Tree) -> None:
    """It listens where the dialer looks for the other's peer URL, and leads to the other."""
    by_name = {proxy["name"]: proxy for proxy in proxies(tree)}
    pairs = list(itertools.permutations(members(tree), 2))
    assert sorted(by_name) == sorted(f"{dialer}-{listener}" for dialer, listener in pairs)
    assert len(by_name) == len(proxies(tree))
    toxiproxy = tree["services"]["toxiproxy"]
    for dialer, listener in pairs:
        proxy = by_name[f"{dialer}-{listener}"]
        (url,) = settings_of(members(tree)[listener]).initial_advertise_peer_urls
        (listens,) = settings_of(members(tree)[listener]).listen_peer_urls
        assert proxy["enabled"] is True
        assert proxy["listen"] == f"from-{dialer}.internal:{url.port}"
        assert proxy["upstream"] == f"{listener}.self.internal:{listens.port}"
        here = aliases(toxiproxy, f"links{number_of(dialer)}")
        assert f"from-{dialer}.internal" in here
        assert url.host in here
        assert aliases(members(tree)[listener], f"links{number_of(listener)}") == [f"{listener}.self.internal"]


def test_applications_cannot_reach_toxiproxy(tree: Tree) -> None:
    """Its API has no login, and can redirect the members' traffic."""
    assert "clients" not in tree["services"]["toxiproxy"]["networks"]


def test_members_cannot_bypass_the_proxies(tree: Tree) -> None:
    """A member shares its links' network with Toxiproxy alone, and peer host names resolve nowhere else."""
    for member in members(tree):
        network = f"links{number_of(member)}"
        attached = {name for name, service in tree["services"].items() if network in service.get("networks", ())}
        assert attached == {member, "toxiproxy"}
        assert f"{member}.peer.internal" not in aliases(tree["services"]["toxiproxy"], network)
    for service in tree["services"].values():
        if "clients" in service.get("networks", ()):
            assert not aliases(service, "clients")


def test_published_ports_are_unique_and_on_loopback(tree: Tree) -> None:
    published = [port for service in tree["services"].values() for port in service.get("ports", ())]
    matches = [re.fullmatch(r"127\.0\.0\.1:(\d+)(?:-(\d+))?:[\d-]+", port) for port in published]
    assert all(matches), published
    outside = [port for match in matches if match for port in range(int(match[1]), int(match[2] or match[1]) + 1)]
    assert len(set(outside)) == len(outside)
    assert len(published) == len(long_running(tree).keys() - {BACKUP})


def test_images_are_pinned_or_built_here(tree: Tree) -> None:
    for name, service in tree["services"].items():
        if name.startswith("node") or name in (ONE_SHOT, BACKUP, LINK):
            assert service["image"] == "raftkv:local"
        else:
            assert re.search(r".:.*\d+\.\d+\.\d+$", service["image"]), f"{name}: {service['image']}"


def test_our_image_is_built_once_and_never_pulled(tree: Tree) -> None:
    """Compose marks an image with the service that it was built for: two builders would make two images of one source,
    and every `up --build` would replace the members."""
    ours = {name: service for name, service in tree["services"].items() if service["image"].startswith("raftkv:")}
    assert [name for name, service in ours.items() if "build" in service] == ["node1"]
    assert {service["pull_policy"] for service in ours.values()} == {"never"}


def test_services_have_health_checks_and_restart(tree: Tree) -> None:
    for name, service in long_running(tree).items():
        assert service["restart"] == "unless-stopped", name
        assert service["healthcheck"]["test"][0] == "CMD", name


def test_logs_are_rotated(tree: Tree) -> None:
    for name, service in long_running(tree).items():
        assert set(service["logging"]["options"]) == {"max-size", "max-file"}, name


def test_containers_record_the_variables_that_they_were_started_with(tree: Tree) -> None:
    used = {
        name
        for file in DEPLOY.glob("compose*.yaml")
        for name in re.findall(r"\${((?:RAFTKV|ETCD)_\w+)", file.read_text())
    }
    recorded = {
        label.rpartition(".")[2] for service in long_running(tree).values() for label in service.get("labels", ())
    }
    for_the_image = {"RAFTKV_BASE", "RAFTKV_COMPILED"}
    for_the_first_start = {"RAFTKV_CLUSTER_STATE", "RAFTKV_GRAFANA_PASSWORD"}
    guessed = set(PASSWORD_VARIABLES) - {"RAFTKV_ROOT_PASSWORD_FILE"}
    assert used - recorded == for_the_image | for_the_first_start | guessed


@pytest.mark.parametrize("variable", PASSWORD_VARIABLES)
def test_members_learn_the_name_of_a_variable_for_the_password_and_not_its_value(name: str, variable: str) -> None:
    for service in members(project(name, {})).values():
        reject_request_without_password(service["environment"])
    for service in members(project(name, {variable: "/secret"})).values():
        with pytest.raises(ConfigError, match=f"^{variable} is set for Compose"):
            reject_request_without_password(service["environment"])
        assert "/secret" not in str(service["environment"])


@pytest.mark.parametrize("files", [*PROJECTS.values(), ("compose.yaml", "compose.direct.yaml")], ids=" ".join)
@pytest.mark.parametrize("given", [{}, {"RAFTKV_ROOT_PASSWORD_FILE": "/secret"}], ids=["open", "password"])
def test_bind_mounts_are_labelled_for_selinux(files: tuple[str, ...], given: dict[str, str]) -> None:
    for service in of_files(files, given)["services"].values():
        for mount in service.get("volumes", ()):
            assert mount.endswith(",z") == (mount[0] in "./" and not mount.startswith("/dev/null:")), mount


def test_the_optional_services_reach_every_member(tree: Tree, name: str) -> None:
    endpoints = ",".join(f"{'https://' * (name == 'tls')}{member}:2379" for member in members(tree))
    assert tree["services"][BACKUP]["environment"]["ETCDCTL_ENDPOINTS"] == endpoints
    assert tree["services"][LINK]["environment"]["MEMBERS"] == endpoints


def test_members_are_locked_down(tree: Tree) -> None:
    for member, service in members(tree).items():
        assert service["read_only"] is True
        assert service["cap_drop"] == ["ALL"]
        assert "cap_add" not in service
        assert service["security_opt"] == ["no-new-privileges:true"]
        assert service["init"] is True
        writable = [mount for mount in service["volumes"] if not mount.endswith(":ro")]
        assert writable == [f"data{number_of(member)}:{settings_of(service).data_dir}"]


def test_each_member_sees_its_own_key_alone() -> None:
    tree = project("tls")
    mounted = dict(mount.split(":") for mount in tree["services"][ONE_SHOT]["volumes"])
    holders = dict(word.partition("=")[::2] for word in tree["services"][ONE_SHOT]["command"])
    for member, service in members(tree).items():
        secret = f"tls{number_of(member)}"
        mounts = [mount for mount in service["volumes"] if mount.split(":")[0] in mounted]
        assert mounts == [f"{secret}:/etc/raftkv:ro"]
        assert mounted[secret] == f"/certificates/{member}"
        config = settings_of(service)
        (peer,) = config.initial_advertise_peer_urls
        assert {member, peer.host, "localhost", "127.0.0.1"} == set(holders[member].split(","))
        assert config.client_tls.client_cert_auth
        assert config.peer_tls.client_cert_auth
    assert holders["client"] == ""


def test_mounts_exist_and_volumes_and_networks_are_used(tree: Tree) -> None:
    mounts = [mount.split(":")[0] for service in tree["services"].values() for mount in service.get("volumes", ())]
    for source in mounts:
        if source.startswith("."):
            assert (DEPLOY / source).exists(), source
    assert {source for source in mounts if not source.startswith((".", "/dev/null"))} == set(tree["volumes"])
    networks = {network for service in tree["services"].values() for network in service.get("networks", ())}
    assert networks == set(tree["networks"])


def test_prometheus_scrapes_every_member_and_loads_the_rules(tree: Tree) -> None:
    mounts = dict(mount.split(":")[1::-1] for mount in tree["services"]["prometheus"]["volumes"])
    config = yaml.safe_load((DEPLOY / mounts["/etc/prometheus"] / "prometheus.yaml").read_text())
    (rules,) = config["rule_files"]
    assert list((DEPLOY / mounts["/etc/prometheus"]).glob(Path(rules).name))
    job = next(each for each in config["scrape_configs"] if each["job_name"] == "etcd")
    (file,) = job["file_sd_configs"][0]["files"]
    (group,) = yaml.safe_load((DEPLOY / mounts[file]).read_text())
    ports = {member: settings_of(service).listen_metrics_urls[0].port for member, service in members(tree).items()}
    assert group["targets"] == [f"{member}:{port}" for member, port in ports.items()]


def test_grafana_finds_what_is_provisioned() -> None:
    service = project("three")["services"]["grafana"]
    mounts = dict(mount.split(":")[1::-1] for mount in service["volumes"])
    provisioning = DEPLOY / mounts["/etc/grafana/provisioning"]
    (sources,) = (yaml.safe_load(file.read_text()) for file in (provisioning / "datasources").glob("*.yaml"))
    assert [source["url"] for source in sources["datasources"]] == ["http://prometheus:9090"]
    (dashboards,) = (yaml.safe_load(file.read_text()) for file in (provisioning / "dashboards").glob("*.yaml"))
    for provider in dashboards["providers"]:
        assert list((DEPLOY / mounts[provider["options"]["path"]]).glob("*.json"))


def test_grafana_gets_no_http_proxy(tree: Tree) -> None:
    """Members keep the user's proxy for S3. Nothing else in a container uses one for its calls inside the cluster."""
    environment = tree["services"]["grafana"]["environment"]
    assert environment["HTTP_PROXY"] == environment["http_proxy"] == ""


@pytest.mark.docker
@pytest.mark.parametrize("given", [{}, {"COMPOSE_PROJECT_NAME": "blue", "RAFTKV_PORT_2": "4002"}])
def test_the_top_of_a_checkout_has_the_same_project(tmp_path: Path, given: dict[str, str]) -> None:
    command = compose_command()
    if command is None:
        pytest.skip("`docker compose` is not installed")
    shutil.copy(DEPLOY.parent / "compose.yaml", tmp_path)
    shutil.copytree(DEPLOY, tmp_path / "deploy")
    (tmp_path / "deploy/members.env").write_text("ETCD_ELECTION_TIMEOUT=2000\n")
    top, below = (as_compose_reads(command, files, tmp_path, given) for files in ((), PROJECTS["three"]))
    assert top["name"] == given.get("COMPOSE_PROJECT_NAME", "raftkv")
    assert top["services"]["node1"]["environment"]["ETCD_ELECTION_TIMEOUT"] == "2000"
    for part in ("name", "services", "networks", "volumes"):
        assert top[part] == below[part]


@pytest.mark.docker
def test_compose_reads_the_files_as_these_tests_do(name: str, tree: Tree) -> None:
    command = compose_command()
    if command is None:
        pytest.skip("`docker compose` is not installed")
    theirs = as_compose_reads(command, PROJECTS[name])
    assert set(theirs["services"]) == set(tree["services"])
    assert set(theirs["networks"]) == set(tree["networks"])
    assert set(theirs["volumes"]) == set(tree["volumes"])
    for service, ours in tree["services"].items():
        read = theirs["services"][service]
        assert read["image"] == ours["image"]
        assert read.get("environment", {}) == {key: str(each) for key, each in ours.get("environment", {}).items()}
        assert set(read.get("networks", ())) == set(ours.get("networks", ()))
        for network in read.get("networks", ()):
            assert set((read["networks"][network] or {}).get("aliases", ())) == set(aliases(ours, network))
        ports = [f"{each['host_ip']}:{each['published']}:{each['target']}" for each in read.get("ports", ())]
        assert service == LINK or sorted(ports) == sorted(ours.get("ports", ()))  # Compose spells out its range
        mounts = sorted((each["target"], Path(each["source"]).name) for each in read.get("volumes", ()))
        parts = (mount.split(":") for mount in ours.get("volumes", ()))
        assert mounts == sorted((target, Path(source).name) for source, target, *_ in parts)
        assert set(read.get("depends_on", ())) == set(ours.get("depends_on", ()))
