"""Scenario: single calls through the command line, the JSON gateway and the Python client.

The subjects run side by side, and take turns in each row. Responses are checked after the clock has stopped.
"""

from __future__ import annotations

import argparse
import asyncio
import json
import subprocess
import sys
from base64 import b64decode, b64encode
from collections import defaultdict
from collections.abc import Callable, Iterable, Iterator, Sequence
from contextlib import ExitStack, closing, contextmanager
from http.client import HTTPConnection
from time import perf_counter
from typing import Any, Final, NamedTuple

from bench.harness import procfs, publishing, subjects
from bench.harness.arguments import Commands, positive_int
from bench.harness.disk import scratch
from bench.harness.errors import LoadError
from bench.harness.progress import progress
from bench.harness.servers import Server, clean_environment, running
from bench.harness.status import wait_leader
from bench.harness.table import Series, comparison
from bench.load.filling import put_objects
from bench.load.requests import key_of, prefix_end
from bench.scenarios.whole_store import command_line
from raftkv.client import Client, EtcdError
from raftkv.system.launcher.ports import HOST

LISTED: Final = b"listed/"
DELETED: Final = b"deleted/"
DELETED_KEYS: Final = 1000
VALUE_BYTES: Final = 100
TIMEOUT_S: Final = 120


def value_of(key: bytes) -> bytes:
    return (key * VALUE_BYTES)[:VALUE_BYTES]


def check_pairs(pairs: Iterable[tuple[bytes, bytes]], keys: Sequence[bytes]) -> None:
    """Raises LoadError."""
    if list(pairs) != [(key, value_of(key)) for key in keys]:
        raise LoadError("the response has the wrong keys or values")


def _pairs_of_json(response: Any) -> Iterator[tuple[bytes, bytes]]:
    return ((b64decode(kv["key"]), b64decode(kv["value"])) for kv in response.get("kvs", ()))


class Subject:
    """The calls of the rows, on one member. Each adds to `seconds` and `cpu_s`, and may raise LoadError."""

    def __init__(self, server: Server, keys: int, cleanup: ExitStack) -> None:
        self.name: Final = server.program.name
        self.is_etcd: Final = server.program.is_etcd
        self.seconds = self.cpu_s = 0.0
        self._server: Final = server
        self._command: Final = (*command_line(server.program), f"--endpoints={server.url}")
        self._client: Final = cleanup.enter_context(Client(server.url, timeout=TIMEOUT_S))
        self._gateway: Final = cleanup.enter_context(closing(HTTPConnection(HOST, server.port, TIMEOUT_S)))
        self._keys: Final = self._fill(LISTED, keys)
        self._key: Final = self._keys[0]

    def python_start(self) -> None:
        self._execute(sys.executable, "-c", "import raftkv.pb.rpc_pb2")

    def command_get(self) -> None:
        self._check_lines(self._execute(*self._command, "get", self._key.decode()), [self._key])

    def command_list(self) -> None:
        self._check_lines(self._command_list(), self._keys)

    def command_list_json(self) -> None:
        check_pairs(_pairs_of_json(json.loads(self._command_list("-w", "json"))), self._keys)

    def gateway_get(self) -> None:
        check_pairs(_pairs_of_json(self._post("range", key=self._key)), [self._key])

    def gateway_put(self) -> None:
        self._check_written(int(self._post("put", key=self._key, value=value_of(self._key))["header"]["revision"]))

    def gateway_list(self) -> None:
        self._outdate_lists()
        check_pairs(_pairs_of_json(self._post("range", key=LISTED, range_end=prefix_end(LISTED))), self._keys)

    def client_get(self) -> None:
        with self._timed():
            kv = self._client.get(self._key)
        check_pairs([(kv.key, kv.value)] if kv else [], [self._key])

    def client_list(self) -> None:
        self._outdate_lists()
        with self._timed():
            kvs = self._client.range(prefix=LISTED)
        check_pairs(((kv.key, kv.value) for kv in kvs), self._keys)

    def client_delete(self) -> None:
        self._fill(DELETED, DELETED_KEYS)
        with self._timed():
            deleted = self._client.delete(prefix=DELETED).deleted
        if deleted != DELETED_KEYS or self._client.count(prefix=DELETED):
            raise LoadError("the wrong keys were deleted")

    @contextmanager
    def _timed(self) -> Iterator[None]:
        cpu_s, started_s = procfs.cpu_s(self._server.pid), perf_counter()
        yield
        self.seconds += perf_counter() - started_s
        self.cpu_s += procfs.cpu_s(self._server.pid) - cpu_s

    def _fill(self, prefix: bytes, number: int) -> list[bytes]:
        keys = [key_of(prefix, each) for each in range(number)]
        pairs = ((key, value_of(key)) for key in keys)
        asyncio.run(put_objects(HOST, self._server.port, pairs, lambda _: None, per_txn=100))
        return keys

    def _outdate_lists(self) -> None:
        """Otherwise raftkv would respond from its list cache."""
        self._client.put(self._key, value_of(self._key))

    def _command_list(self, *flags: str) -> bytes:
        self._outdate_lists()
        return self._execute(
            *self._command, f"--command-timeout={TIMEOUT_S}s", "get", "--prefix", LISTED.decode(), *flags
        )

    def _execute(self, *words: str) -> bytes:
        environment = {**clean_environment(), **self._server.program.environment}
        with self._timed():
            done = subprocess.run(words, env=environment, stdin=subprocess.DEVNULL, capture_output=True, check=False)
        if done.returncode != 0:
            raise LoadError(f"exit code {done.returncode}: {done.stderr.decode(errors='replace')}")
        return done.stdout

    def _post(self, method: str, **fields: bytes) -> Any:
        body = json.dumps({name: b64encode(value).decode() for name, value in fields.items()}).encode()
        with self._timed():
            self._gateway.request("POST", f"/v3/kv/{method}", body)
            response = self._gateway.getresponse()
            text = response.read()
        if response.status != 200:
            raise LoadError(f"status {response.status}: {text.decode(errors='replace')}")
        return json.loads(text)

    def _check_lines(self, output: bytes, keys: Sequence[bytes]) -> None:
        lines = output.splitlines()
        check_pairs(zip(lines[::2], lines[1::2], strict=False), keys)

    def _check_written(self, revision: int) -> None:
        kv = self._client.get(self._key)
        if kv is None or kv.mod_revision != revision:
            raise LoadError("an acknowledged put is missing")


class Row(NamedTuple):
    workload: str
    call: Callable[[Subject], None]
    times: int
    """Calls in one turn."""
    shows_cpu: bool = False
    includes_etcd: bool = True


def _rows(keys: int) -> tuple[Row, ...]:
    return (
        Row("Python, importing only the messages", Subject.python_start, 3, includes_etcd=False),
        Row("command: `get` of one key", Subject.command_get, 3),
        Row(f"command: `get --prefix`, {keys:,} keys", Subject.command_list, 1),
        Row("command: the same with `-w json`", Subject.command_list_json, 1),
        Row("gateway: get one key", Subject.gateway_get, 100),
        Row("gateway: put one key", Subject.gateway_put, 50),
        Row(f"gateway: list {keys:,} keys", Subject.gateway_list, 1),
        Row("client: get one key", Subject.client_get, 100),
        Row(f"client: list {keys:,} keys", Subject.client_list, 1),
        Row(f"client: delete {DELETED_KEYS:,} keys", Subject.client_delete, 3, shows_cpu=True),
    )


def add_commands(commands: Commands) -> None:
    about = "single calls through the command line, the JSON gateway and the Python client"
    parser = commands.add_parser("interfaces", help=about, description=f"Measures {about}.")
    parser.add_argument(
        "--keys", type=positive_int, default=100_000, metavar="N", help="in a list; default %(default)s"
    )
    parser.add_argument("--rounds", type=positive_int, default=5, metavar="N", help="default %(default)s")
    subjects.add_options(parser)
    publishing.set_scenario(parser, "interfaces", _run)


def _run(arguments: argparse.Namespace) -> int:
    programs, rows = subjects.chosen(arguments), _rows(arguments.keys)
    all_series: list[Series] = []
    with ExitStack() as cleanup, progress(len(rows)) as steps:
        directory = cleanup.enter_context(scratch(arguments.data_root))
        clusters = [cleanup.enter_context(running(each, directory / each.name, 1)) for each in programs]
        ready = [Subject(wait_leader(cluster).server, arguments.keys, cleanup) for cluster in clusters]
        for row in rows:
            steps.working(row.workload)
            all_series += _measure(row, ready, arguments.rounds)
            steps.done(row.workload)
    print(comparison(all_series, [program.name for program in programs]))
    print(f"\n- Values of {VALUE_BYTES} bytes. Medians of {arguments.rounds} rounds.")
    print(f"- {'; '.join(f'{program.name}: {program.version}' for program in programs)}.")
    return 0


def _measure(row: Row, ready: Sequence[Subject], rounds: int) -> list[Series]:
    """Raises LoadError."""
    times_ms: defaultdict[str, list[float]] = defaultdict(list)
    cpu_ms: defaultdict[str, list[float]] = defaultdict(list)
    for number in range(rounds):
        for subject in subjects.rotated(ready, number):
            if subject.is_etcd and not row.includes_etcd:
                continue
            subject.seconds = subject.cpu_s = 0.0
            try:
                for _ in range(row.times):
                    row.call(subject)
            except (LoadError, EtcdError) as error:
                raise LoadError(f"{subject.name}: {row.workload}: {error}") from None
            times_ms[subject.name].append(1000 * subject.seconds / row.times)
            cpu_ms[subject.name].append(1000 * subject.cpu_s / row.times)
    time, cpu = Series(row.workload, "time", " ms", times_ms), Series(row.workload, "server CPU", " ms", cpu_ms)
    return [time, cpu] if row.shows_cpu else [time]
