"""An emulated arm64 machine with a Raspberry Pi 5's processor, which runs one member at a time.

It has an ext4 disk at /data, and a folder of the host at /share, on 9p. Its network is a few ports of 127.0.0.1, which
have the same numbers on both sides.
"""

import os
import shlex
import socket
import subprocess
from pathlib import Path
from typing import Final

from bench.harness.ports import free_port
from raftkv.client import Client
from raftkv.system.launcher.command import MemberConfig
from raftkv.system.launcher.ports import HOST
from raftkv.system.launcher.process import Process

TIMEOUT_S: Final = 300
"""For anything that the machine does. Emulation is many times slower than the host."""
SLOW_ELECTIONS: Final = ("--heartbeat-interval=1000", "--election-timeout=10000")
"""They also lengthen the time after which a request fails."""
_HOST_ADDRESS: Final = "10.0.2.100"
"""An unused address of qemu's private network, at which it offers a port of the host."""


class Machine:
    def __init__(self, built: Path, directory: Path) -> None:
        """Creates its volumes in `directory`. `built`: the output of build.sh."""
        self._built = built
        self._shell_port = free_port()
        self._client_port = free_port()
        self._peer_port = free_port()
        self._qemu = Process("qemu", directory / "console.log", cwd=directory)
        self.endpoint = f"{HOST}:{self._client_port}"
        self.peer_url = f"http://{HOST}:{self._peer_port}"
        self.host_port = free_port()
        """The only port of the host that the machine can reach."""
        self.share = directory / "share"
        self.share.mkdir()
        subprocess.run(["mkfs.ext4", "-q", directory / "disk", "4G"], check=True)

    def boot(self) -> None:
        """Starts qemu, and waits until the machine takes commands."""
        network = (
            "user,model=virtio-net-pci,restrict=on",
            f"hostfwd=tcp:{HOST}:{self._shell_port}-:23",
            f"hostfwd=tcp:{HOST}:{self._client_port}-:{self._client_port}",
            f"hostfwd=tcp:{HOST}:{self._peer_port}-:{self._peer_port}",
            f"guestfwd=tcp:{_HOST_ADDRESS}:{self.host_port}-cmd:socat -lf /dev/null - TCP:{HOST}:{self.host_port}",
        )
        command = [
            *("setpriv", "--pdeathsig=KILL"),  # in case pytest is killed
            *("qemu-system-aarch64", "-M", "virt", "-cpu", "cortex-a76", "-m", "2G"),
            *("-display", "none", "-serial", "stdio", "-no-reboot"),
            *("-kernel", str(self._built / "vmlinuz"), "-initrd", str(self._built / "initrd")),
            *("-append", "quiet panic=-1 mitigations=off cryptomgr.notests"),
            *("-nic", ",".join(network), "-global", "virtio-net-pci.romfile="),
            *("-device", "virtio-rng-pci"),
            *("-drive", "file=disk,format=raw,if=virtio"),
            *("-virtfs", "local,path=share,mount_tag=share,security_model=none"),
        ]
        self._qemu.spawn(command, os.environ)
        self._qemu.wait_ready(lambda: "the shell is listening" in self._qemu.log_text(), TIMEOUT_S)
        self.run(f"nc -ll -p {self.host_port} -e nc {_HOST_ADDRESS} {self.host_port} >/dev/null 2>&1 &")

    def kill(self) -> None:
        """Cuts the power. That loses the page cache, but nothing that has reached the drive."""
        self._qemu.kill()

    def run(self, script: str, exit_code: int = 0) -> str:
        """Runs shell commands until one fails, checks the exit code, and returns stdout and stderr."""
        with socket.create_connection((HOST, self._shell_port), TIMEOUT_S) as shell, shell.makefile() as response:
            shell.sendall(f"sh -ec {shlex.quote(script)} </dev/null 2>&1; printf '\\n%s' $?; exit\n".encode())
            output, _, code = response.read().rpartition("\n")
        assert code == str(exit_code), f"`{script}` exited with {code}:\n{output}"
        return output

    def serve(self, data_dir: str, *flags: str, variables: str = "") -> Client:
        """Starts the member, waits until it serves, and returns a new client of it. Its pid is in /tmp/pid."""
        config = MemberConfig(
            "default",
            Path(data_dir),
            f"http://{self.endpoint}",
            self.peer_url,
            f"default={self.peer_url}",
            listen_client_urls=f"http://0.0.0.0:{self._client_port}",
            listen_peer_urls=f"http://0.0.0.0:{self._peer_port}",
        )
        command = shlex.join(["raftkv", "serve", *config.flags(), *SLOW_ELECTIONS, *flags])
        self.run(f"""
            : >/tmp/log
            {variables} {command} >/tmp/log 2>&1 &
            echo $! >/tmp/pid
            until grep -q 'ready to serve client requests' /tmp/log; do
                kill -0 $! || {{ cat /tmp/log; exit 1; }}
                sleep 1
            done
        """)
        return Client(self.endpoint, timeout=TIMEOUT_S)

    def kill_member(self) -> None:
        """Kills the member and its children, if any are running, and waits until they are gone."""
        self.run("while kill -9 $(pidof python3); do sleep 1; done")

    def member_log(self) -> str:
        return self.run("touch /tmp/log; cat /tmp/log")
