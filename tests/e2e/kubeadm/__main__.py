"""Runs kubeadm and real kubelets on the images of `make test-images`, in namespaces of this machine. Needs root."""

import argparse
import signal
import subprocess
import sys
import time
import traceback
from contextlib import closing
from pathlib import Path

from bench.gomodule import BuildError
from bench.kubernetes.programs import VERSION
from tests.e2e.kubeadm import control_plane, earlier, helm, helm_secure, rollout, scale, statefulset
from tests.e2e.kubeadm.cluster import Cluster
from tests.e2e.kubeadm.machines import Lab
from tests.e2e.kubeadm.supplies import CACHE, ROOT, gather, missing_requirement

SCENARIOS = {
    "init": control_plane.init,
    "swap": control_plane.swap,
    "statefulset": statefulset.plain,
    "statefulset-tls": statefulset.tls,
    "statefulset-root": statefulset.root_password,
    "statefulset-0.7": statefulset.from_0_7,
    "helm": helm.day_two,
    "helm-secure": helm_secure.day_two,
    "helm-0.7": earlier.upgrade_release,
    "scale": scale.every_way,
    "rollout": rollout.rollouts,
}


def main():
    parser = argparse.ArgumentParser(
        prog="kubeadm scenarios",
        usage='make kubeadm KUBEADM="[options] [SCENARIO ...]"',
        description=__doc__,
        epilog="scenarios:\n" + "\n".join(f"  {name:17}{run.__doc__}" for name, run in SCENARIOS.items()),
        formatter_class=argparse.RawDescriptionHelpFormatter,
    )
    parser.add_argument("scenarios", nargs="*", metavar="SCENARIO", help="default: all")
    parser.add_argument(
        "--programs",
        type=Path,
        metavar="DIR",
        help="has Kubernetes' programs, coredns, helm and helm3 (default: conda-forge)",
    )
    parser.add_argument(
        "--new-control-plane",
        action="store_true",
        help=f"run the API server, controller manager and scheduler of {VERSION} (built once, in up to an hour)",
    )
    parser.add_argument("--no-build", action="store_true", help="use the images that are in build/test-images")
    arguments = parser.parse_args()
    if unknown := [name for name in arguments.scenarios if name not in SCENARIOS]:
        parser.error(f"there is no scenario {unknown[0]!r}; choose from {', '.join(SCENARIOS)}")
    if reason := missing_requirement(arguments.programs):
        sys.exit(f"make kubeadm cannot run: {reason}")
    # Not a prerequisite in the Makefile: the build takes minutes, and the checks above should come first.
    if not arguments.no_build and subprocess.run(["make", "-C", ROOT, "test-images"]).returncode:
        sys.exit("make kubeadm cannot run: `make test-images` failed")
    signal.signal(signal.SIGTERM, signal.default_int_handler)  # clean up as after Ctrl-C
    try:
        supplies = gather(arguments.programs, arguments.new_control_plane)
    except (BuildError, subprocess.CalledProcessError) as error:
        sys.exit(f"make kubeadm cannot run: a download or build failed: {error}")
    failed = [name for name in arguments.scenarios or SCENARIOS if not _passes(name, supplies)]
    if failed:
        sys.exit(f"FAILED: {', '.join(failed)}")


def _passes(name, supplies):
    print(
        f"{name}, with the control plane {supplies.control_plane_version} and kubelets {supplies.version}", flush=True
    )
    logs, start = CACHE / "logs" / name, time.monotonic()
    with closing(Lab(supplies.rootfs, logs)) as lab:
        try:
            SCENARIOS[name](Cluster(lab, supplies))
        except Exception:
            traceback.print_exc()
            print(f"{name} FAILED. Commands, and the logs of kubelets and pods, are in {logs}", flush=True)
            return False
    print(f"{name} passed in {time.monotonic() - start:.0f} s", flush=True)
    return True


main()
