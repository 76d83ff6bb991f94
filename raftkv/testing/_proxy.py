"""Controls the proxy that carries the links of a server or a cluster.

The proxy is a separate process (`_proxy_process`), so links work while the tests are busy. After each change it gets
all routes as one line of JSON, and responds with the counts of the programs' routes once they are in effect.
"""

from __future__ import annotations

import json
import subprocess
import threading
from collections.abc import Iterable
from contextlib import suppress
from dataclasses import dataclass, field
from typing import Any

from raftkv.proxy.faults import LinkCounts, total
from raftkv.system.launcher.command import RUN_MODULE
from raftkv.system.launcher.ports import HeldPort
from raftkv.testing._member import member_environment
from raftkv.testing._reaper import DIRECTORY_FLAG
from raftkv.testing._sandbox import Sandbox


@dataclass(eq=False)
class Route:
    """One address that the proxy forwards, and its faults. Members use Unix sockets, and programs use ports."""

    listen: str | int
    target: str | int
    is_cut: bool = False
    delay_s: float = 0.0
    drops_responses: bool = False
    counts: LinkCounts = field(default_factory=LinkCounts)
    """As of the last response of the process."""

    @property
    def has_fault(self) -> bool:
        return self.is_cut or self.delay_s > 0 or self.drops_responses

    def heal(self) -> None:
        self.is_cut, self.delay_s, self.drops_responses = False, 0.0, False


class Proxy:
    """Thread-safe. The process starts with the first route."""

    def __init__(self, sandbox: Sandbox) -> None:
        self._sandbox = sandbox
        self._lock = threading.Lock()
        self._routes: list[Route] = []
        self._ports: dict[Route, HeldPort] = {}
        """The routes of programs, with the ports that they listen on."""
        self._process: subprocess.Popen[bytes] | None = None
        self._is_closed = False

    def add(self, routes: Iterable[Route]) -> None:
        with self._lock:
            self._routes.extend(routes)
            self._send()

    def add_program(self, member_ports: Iterable[int]) -> list[Route]:
        """Open a route from a free port to each of these."""
        with self._lock:
            if self._is_closed:
                raise RuntimeError("the members were closed and their data deleted; create new ones")
            added = {}
            for target in member_ports:
                port = HeldPort()
                added[Route(port.number, target)] = port
            self._ports.update(added)
            self._routes.extend(added)
            self._send()
            return list(added)

    def remove_programs(self, routes: Iterable[Route] | None = None) -> None:
        """Close these routes of programs, or all, with their connections. What they hold back is never delivered."""
        with self._lock:
            removed = [each for each in (self._ports if routes is None else routes) if each in self._ports]
            if removed:
                self._send()  # for their final counts
                self._routes = [each for each in self._routes if each not in removed]
                self._send()
            for route in removed:
                self._ports.pop(route).release()

    def change(self, routes: Iterable[Route], **faults: Any) -> None:
        """Set these fields of the routes. Raises RuntimeError if a route was removed."""
        chosen = set(routes)
        with self._lock:
            if self._is_closed or not chosen.issubset(self._routes):
                raise RuntimeError("the link is closed; create a new one")
            for route in chosen:
                vars(route).update(faults)
            self._send()

    def heal(self, routes: Iterable[Route] | None = None) -> None:
        """Remove the faults of these routes, or of all."""
        with self._lock:
            chosen = self._routes if routes is None else routes
            faulty = [each for each in chosen if each.has_fault and each in self._routes]
            for route in faulty:
                route.heal()
            if faulty:
                self._send()

    def reset(self) -> None:
        """Remove all faults, discard the programs' data that they hold back, and set the counts to zero."""
        with self._lock:
            for route in self._routes:
                route.heal()
            if self._routes:
                self._send(resets=True)

    def counts(self, routes: Iterable[Route]) -> LinkCounts:
        """Add up the current counts of these routes. A removed one keeps its last counts."""
        with self._lock:
            if self._ports:
                self._send()
            return total(route.counts for route in routes)

    def close(self) -> None:
        with self._lock:
            self._is_closed = True
            if self._ports:
                with suppress(RuntimeError):
                    self._send()  # for their final counts
            if self._process is not None:
                with suppress(BrokenPipeError), self._process:  # closes its pipes, and waits for it
                    self._process.kill()
            for port in self._ports.values():
                port.release()
            self._process, self._routes, self._ports = None, [], {}

    def _send(self, *, resets: bool = False) -> None:
        if self._process is None:
            self._process = self._spawn()
        assert self._process.stdin is not None
        assert self._process.stdout is not None
        request = {"routes": [vars(each) for each in self._routes], "resets": resets}
        with suppress(BrokenPipeError):
            self._process.stdin.write(json.dumps(request).encode() + b"\n")
            self._process.stdin.flush()
        response = self._process.stdout.readline()
        if not response:
            raise RuntimeError(f"the proxy process of the links exited with code {self._process.wait()}")
        counts = json.loads(response)
        for route in self._ports:
            route.counts = LinkCounts(*counts.get(str(route.listen), route.counts))

    def _spawn(self) -> subprocess.Popen[bytes]:
        directory = self._sandbox.directory
        # The reaper recognizes the process by the flag.
        arguments = (f"{DIRECTORY_FLAG}{directory}", json.dumps(self._sandbox.proxy_tls))
        return subprocess.Popen(
            (*RUN_MODULE, "raftkv.testing._proxy_process", *arguments),
            stdin=subprocess.PIPE,
            stdout=subprocess.PIPE,
            cwd=directory,
            env=member_environment(),
            start_new_session=True,
        )
