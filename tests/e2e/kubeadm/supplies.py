"""Everything that needs a network: programs, the root file system of a machine, and images. Each is built once."""

import hashlib
import io
import json
import os
import re
import shutil
import subprocess
import tarfile
from pathlib import Path
from typing import NamedTuple

from bench import etcd
from bench.kubernetes import programs as newest

ROOT = Path(__file__).parents[3]
CACHE = ROOT / "build" / "kubeadm"
KUBERNETES = "1.34.3"
HELM = {"helm": "4.2.0", "helm3": "3.19.0"}
CONTROL_PLANE = ("kube-apiserver", "kube-controller-manager", "kube-scheduler")
_NODE_PROGRAMS = ("kubeadm", "kubelet", "kubectl", "kube-proxy", "coredns")
_PACKAGES = "containerd,runc,containernetworking-plugins,iptables,conntrack,ethtool,iproute2,procps,tini"


class Supplies(NamedTuple):
    version: str
    """Of kubeadm and the kubelets, such as v1.34.3."""
    control_plane_version: str
    rootfs: Path
    images: dict[str, Path]
    """Name -> archive with the image NAME:local."""
    helm: dict[str, Path]
    """By the names in HELM."""


def missing_requirement(programs):
    """Why the scenarios cannot run here, or None."""
    if os.geteuid() != 0:
        return "it needs root, for namespaces and cgroups"
    for tool, package in (("mmdebstrap", "mmdebstrap"), ("ip", "iproute2"), ("go", "golang")):
        if not shutil.which(tool):
            return f"{tool} is missing (Debian's package {package})"
    if subprocess.run(["unshare", "--net", "--mount", "--cgroup", "true"], capture_output=True).returncode:
        return "namespaces cannot be created here; is this an unprivileged container?"
    if programs is None:
        return None if shutil.which("micromamba") else "micromamba is missing; install it, or use --programs"
    missing = [name for name in (*_NODE_PROGRAMS, *CONTROL_PLANE, *HELM) if not (programs / name).exists()]
    return f"{programs} lacks {', '.join(missing)}" if missing else None


def gather(programs, new_control_plane):
    CACHE.mkdir(parents=True, exist_ok=True)
    helm = {
        name: programs / name if programs else _from_conda(f"helm-{each}", f"kubernetes-helm={each}") / "helm"
        for name, each in HELM.items()
    }
    programs = programs or _from_conda(f"conda-{KUBERNETES}", f"kubernetes={KUBERNETES}", "coredns")
    version = subprocess.check_output([programs / "kubeadm", "version", "-o", "short"], text=True).strip()
    rootfs = _once(f"rootfs-{version}", lambda target: _bootstrap_debian(target, programs))
    others = _once(f"images-{version}-etcd-{etcd.VERSION}", lambda target: _write_images(target, programs))
    archives = [*others.iterdir(), *(ROOT / "build" / "test-images").glob("*.tar")]
    control_plane = version
    if new_control_plane:  # these images take the place of the others, also under their tags
        control_plane = f"v{newest.VERSION}"
        archives += _once(f"control-plane-{control_plane}", _write_new_control_plane).iterdir()
    return Supplies(version, control_plane, rootfs, {archive.stem: archive for archive in archives}, helm)


def add_sources(image, sources, archive):
    """Writes a copy of raftkv's image that runs other sources: `sources` is a tar file with the directory raftkv."""
    with tarfile.open(image) as original, tarfile.open(archive, "w") as copy:
        (manifest,) = json.load(original.extractfile("manifest.json"))
        config = json.load(original.extractfile(manifest["Config"]))
        for layer in manifest["Layers"]:
            _add_file(copy, layer, original.extractfile(layer).read())
        _add_file(copy, "sources.tar", sources)
        config["rootfs"]["diff_ids"].append(f"sha256:{hashlib.sha256(sources).hexdigest()}")
        config["history"].append({"created_by": "other sources"})
        config["config"]["Env"].append("PYTHONPATH=/")
        _add_file(copy, "config.json", json.dumps(config).encode())
        layers = [*manifest["Layers"], "sources.tar"]
        manifest = {"Config": "config.json", "RepoTags": [f"{archive.stem}:local"], "Layers": layers}
        _add_file(copy, "manifest.json", json.dumps([manifest]).encode())


def _once(name, make):
    """A directory of the cache, which exists only when it is complete."""
    done, unfinished = CACHE / name, CACHE / f"{name}.part"
    if not done.exists():
        print(f"Building {done.relative_to(ROOT)} (once) ...", flush=True)
        subprocess.run(["rm", "-rf", "--one-file-system", unfinished], check=True)
        make(unfinished)
        unfinished.rename(done)
    return done


def _from_conda(name, *packages):
    """The directory with the programs of these packages."""

    def download(target):
        subprocess.run(["micromamba", "create", "-qy", "-p", target, "-c", "conda-forge", *packages], check=True)

    return _once(name, download) / "bin"


def _bootstrap_debian(target, programs):
    command = ["mmdebstrap", "--quiet", "--variant=minbase", f"--include={_PACKAGES}", "bookworm", target]
    subprocess.run(command, check=True)
    for program in (*(programs / name for name in _NODE_PROGRAMS), etcd.build("etcdctl")):
        shutil.copy(program, target / "usr/local/bin")


def _write_images(target, programs):
    target.mkdir()
    _write_image(target / "pause.tar", [])
    _write_image(target / "etcd.tar", [etcd.build("etcd"), etcd.build("etcdctl")])
    for name in CONTROL_PLANE:
        _write_image(target / f"{name}.tar", [programs / name])


def _write_new_control_plane(target):
    target.mkdir()
    for program in newest.build():
        _write_image(target / f"{program.name}.tar", [program])


def _write_image(archive, programs):
    """As `docker save` writes it. Each image sleeps unless a pod names a command, and has the C library."""
    programs = [Path(shutil.which("sleep")), *programs]
    layer = io.BytesIO()
    with tarfile.open(fileobj=layer, mode="w", dereference=True) as tar:
        for program in programs:
            tar.add(program, f"bin/{program.name}")
        linked = subprocess.run(["ldd", *programs], capture_output=True, text=True).stdout
        for library in sorted(set(re.findall(r"(/\S+) \(0x", linked))):
            tar.add(library)
    config = {
        "os": "linux",
        "architecture": subprocess.check_output(["dpkg", "--print-architecture"], text=True).strip(),
        "config": {"Env": ["PATH=/bin"], "Entrypoint": ["sleep", "infinity"]},
        "rootfs": {"type": "layers", "diff_ids": [f"sha256:{hashlib.sha256(layer.getbuffer()).hexdigest()}"]},
    }
    manifest = [{"Config": "config.json", "RepoTags": [f"{archive.stem}:local"], "Layers": ["layer.tar"]}]
    files = {
        "manifest.json": json.dumps(manifest).encode(),
        "config.json": json.dumps(config).encode(),
        "layer.tar": layer.getvalue(),
    }
    with tarfile.open(archive, "w") as tar:
        for name, data in files.items():
            _add_file(tar, name, data)


def _add_file(tar, name, data):
    entry = tarfile.TarInfo(name)
    entry.size = len(data)
    tar.addfile(entry, io.BytesIO(data))
