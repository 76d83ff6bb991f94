"""Builds and boots the machine that the tests of this folder share."""

import os
import platform
import shutil
import subprocess
from collections.abc import Iterator
from pathlib import Path

import pytest

from tests.e2e.platforms.arm64.machine import Machine

PROGRAMS = (
    "aarch64-linux-gnu-gcc",
    "cpio",
    "mkfs.ext4",
    "mmdebstrap",
    "modprobe",
    "/usr/bin/python3.11",
    "qemu-system-aarch64",
    "socat",
    "xz",
)


@pytest.fixture(scope="package")
def booted_machine(pytestconfig: pytest.Config, tmp_path_factory: pytest.TempPathFactory) -> Iterator[Machine]:
    # The cross compiler of a later Debian would link against a newer C library than the images have.
    if os.geteuid() != 0 or platform.freedesktop_os_release().get("VERSION_CODENAME") != "bookworm":
        pytest.skip("needs root on Debian 12")
    missing = [program for program in PROGRAMS if shutil.which(program) is None]
    if missing:
        pytest.skip(f"needs {', '.join(missing)}, which `.ci/run arm64` installs")
    subprocess.run([Path(__file__).with_name("build.sh")], check=True)
    machine = Machine(pytestconfig.rootpath / "build/arm64", tmp_path_factory.mktemp("arm64"))
    try:
        machine.boot()
        yield machine
    finally:
        machine.kill()


@pytest.fixture
def machine(booted_machine: Machine) -> Iterator[Machine]:
    """The machine, without a member and with empty volumes."""
    yield booted_machine
    booted_machine.kill_member()
    print(booted_machine.member_log())  # pytest shows it if the test has failed
    booted_machine.run("rm -rf /data/* /share/* /tmp/log")
