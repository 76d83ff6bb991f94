"""`make kubernetes`: a real control plane on three members, whose leader is killed, and which are then restored.

Exit codes: 0 everything converged, 1 it did not, 2 the control plane could not be built or started, 130 interrupted.
"""

from __future__ import annotations

import argparse
import shutil
import sys
import tempfile
import time
from pathlib import Path

from bench.etcd import etcd_program
from bench.gomodule import BuildError
from bench.harness.arguments import positive_int
from bench.harness.disk import DEFAULT_ROOT
from bench.harness.errors import LoadError, ServerError
from bench.harness.servers import Program, raftkv_program, running
from bench.harness.status import wait_leader
from bench.kubernetes import programs
from bench.kubernetes.check import Check, CheckError
from bench.kubernetes.client import ApiError
from bench.kubernetes.controlplane import running_on
from bench.kubernetes.kubelets import Kubelets

NODES = 10
MAX_PODS = 1000
"""On each node."""


def main() -> int:
    parser = argparse.ArgumentParser(
        prog="python -m bench.kubernetes",
        description="Runs a real Kubernetes control plane on three members of raftkv, kills their leader during a"
        " rollout, restores a snapshot, and checks that everything converges. Needs Go; the first build takes long.",
    )
    add = parser.add_argument
    add("--replicas", type=positive_int, default=200, metavar="N", help="pods of the deployment; default %(default)s")
    about = (
        "instead, measure how long it takes until N pods are created and running, on one member of raftkv and of etcd"
    )
    add("--create", type=positive_int, metavar="N", help=about)
    add("--rounds", type=positive_int, default=1, metavar="N", help="for --create; default %(default)s")
    add("--data-root", type=Path, default=DEFAULT_ROOT, metavar="DIR", help="default %(default)s")
    add("--keep", action="store_true", help="keep data and logs")
    arguments = parser.parse_args()
    directory = Path(tempfile.mkdtemp(prefix="raftkv-kubernetes-", dir=arguments.data_root))
    try:
        built = programs.build()
        _log(f"Kubernetes {programs.VERSION}")
        if arguments.create is None:
            _survive(built, directory, arguments.replicas)
        else:
            _create(built, directory, arguments.create, arguments.rounds)
    except (CheckError, LoadError, ApiError) as failure:
        print(f"kubernetes: {failure}", file=sys.stderr)
        return 1
    except (BuildError, ServerError, OSError) as failure:
        print(f"kubernetes: {failure}", file=sys.stderr)
        return 2
    except KeyboardInterrupt:
        return 130
    finally:
        if arguments.keep:
            _log(f"data and logs are in {directory}")
        else:
            shutil.rmtree(directory, ignore_errors=True)
    return 0


def _survive(built: programs.Programs, directory: Path, replicas: int) -> None:
    with running(raftkv_program(), directory / "store", 3) as cluster:
        wait_leader(cluster)
        _log("three members of raftkv serve")
        with running_on(built, cluster, directory / "control-plane") as plane:
            _log("the control plane is ready")
            with Kubelets(plane.client, NODES, MAX_PODS):
                check = Check(cluster, plane, _log)
                check.survive_the_leader(replicas)
                check.survive_a_restore(replicas)
    _log("everything has converged")


def _create(built: programs.Programs, directory: Path, count: int, rounds: int) -> None:
    for number in range(rounds):
        both = (etcd_program(), raftkv_program())
        for program in both if number % 2 == 0 else reversed(both):
            created_s, running_s = _create_on(program, built, directory / f"{number}-{program.name}", count)
            took = f"{count:,} pods created in {created_s:.1f} s, running after {running_s:.1f} s"
            _log(f"{program.name} {program.version}: {took}")


def _create_on(program: Program, built: programs.Programs, directory: Path, count: int) -> tuple[float, float]:
    with running(program, directory / "store", 1) as cluster:
        wait_leader(cluster)
        with (
            running_on(built, cluster, directory / "control-plane") as plane,
            Kubelets(plane.client, max(NODES, count // MAX_PODS + 1), MAX_PODS),
        ):
            return Check(cluster, plane, _quiet).create_pods(count)


def _quiet(_line: str) -> None:
    pass


def _log(line: str) -> None:
    print(f"{time.strftime('%H:%M:%S')} {line}", flush=True)


if __name__ == "__main__":
    sys.exit(main())
