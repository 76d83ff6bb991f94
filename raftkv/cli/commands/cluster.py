"""`raftkv cluster`: a cluster of processes on this machine, for development and for trying out failures.

Owns the sub-commands and their texts. Processes, the directory and the status query are in `local`.
"""

from __future__ import annotations

import argparse
import shlex
import signal
import sys
import time
from collections.abc import Callable, Iterator, Mapping, Sequence
from contextlib import contextmanager
from pathlib import Path
from typing import Final

from raftkv.cli.arguments import Parser
from raftkv.cli.devcluster import table
from raftkv.cli.devcluster.changes import ChangeLog
from raftkv.cli.framework.program import EXIT_OK
from raftkv.errors import StartError, UsageError
from raftkv.system.remedies import remedy_for
from raftkv.tools.devcluster import launcher
from raftkv.tools.devcluster.directory import (
    DEFAULT_BASE_PORT,
    DEFAULT_SIZE,
    SIZES,
    LocalCluster,
    LocalMember,
    locked,
    reject_taken_ports,
)
from raftkv.tools.devcluster.hints import DEFAULT_DIR, on_other_ports, typed, what_next
from raftkv.tools.devcluster.processes import State
from raftkv.tools.devcluster.view import look

WATCH_INTERVAL_S: Final = 0.5
STOP_S: Final = 20.0
"""How long a member may take to stop after SIGTERM before it is killed. What it acknowledged is on disk."""
SIGNAL_S: Final = 5.0
"""How long to wait until a signal shows its effect."""

_DESCRIPTION = """\
Runs a cluster of 3 or 5 members as processes on this machine. They keep running after this command ends.
Data, logs and process ids are in one directory: ./raftkv.cluster, or the one that --dir names.

Try a failover in two terminals:
  raftkv cluster start                 start three members: m1, m2, m3; m1 serves clients on port 2379
  raftkv cluster status --watch        (second terminal) show the leader and how far the others lag
  raftkv cluster kill leader           kill the leader; the others elect a new one
  raftkv cluster start                 start the killed member again; it catches up
  raftkv cluster pause 2               freeze m2, as if its machine hung
  raftkv cluster resume 2              let m2 continue
  raftkv cluster stop                  stop all members; the next `start` continues with their data

MEMBER is a number, a name, or the word leader: 2, m2, leader.
"""


def make_parser() -> Parser:
    parser = Parser(prog="raftkv cluster", description=_DESCRIPTION)
    verbs = parser.add_subparsers(dest="verb", metavar="COMMAND", title="commands")

    def add(name: str, help_: str, count: str = "") -> Parser:
        """`count`: how many members may be named, in argparse's notation; empty: none."""
        verb = verbs.add_parser(name, help=help_, description=f"{help_[0].upper()}{help_[1:]}.")
        verb.add_argument("--dir", type=Path, default=DEFAULT_DIR, help=f"directory of the cluster (./{DEFAULT_DIR})")
        if count:
            verb.add_argument("members", nargs=count, metavar="MEMBER", help="number or name of a member, or leader")
        return verb

    start = add("start", "start all stopped members; make a new cluster if there is none", "*")
    start.add_argument("--size", type=int, choices=SIZES, help=f"number of members of a new cluster ({DEFAULT_SIZE})")
    ports = f"first port of a new cluster; each member uses two, m1 the first two ({DEFAULT_BASE_PORT})"
    start.add_argument("--base-port", type=int, metavar="PORT", help=ports)
    joins = "let the named members join without data, after `raftkv member replace`"
    start.add_argument("--join", action="store_true", help=joins)
    status = add("status", "show the state, role and lag of each member")
    status.add_argument("-o", "--output", choices=("text", "json"), default="text", help="output format (text)")
    status.add_argument("--watch", action="store_true", help="refresh twice a second, until Ctrl-C")
    add("kill", "kill members with SIGKILL, as a crash would", "+")
    add("pause", "freeze members with SIGSTOP: their connections stay open, but they do not answer", "+")
    add("resume", "let paused members continue", "+")
    add("restart", "stop members and start them again", "+")
    add("stop", "shut members down, all if none is named; data is kept", "*")
    logs = add("logs", "print the last lines of a member's log", "+")
    logs.add_argument("-n", dest="lines", type=int, default=20, metavar="LINES", help="how many lines (20)")
    add("env", 'print the variables that point raftkv and etcdctl to the members: eval "$(raftkv cluster env)"')
    return parser


def usage() -> str:
    return make_parser().format_help()


def run(argv: Sequence[str]) -> int:
    """The exit code. Raises StartError."""
    arguments = make_parser().read_verb(argv)
    if isinstance(arguments, int):
        return arguments
    try:
        return _VERBS[arguments.verb](arguments)
    except OSError as failure:
        if isinstance(failure, BrokenPipeError):
            raise
        place = f"{failure.filename}: " if failure.filename else ""
        raise StartError(
            f"`raftkv cluster {arguments.verb}` failed: {place}{failure.strerror}", remedy_for(failure)
        ) from failure


def _say(line: str) -> None:
    sys.stdout.write(f"{line}\n")
    sys.stdout.flush()


# --- starting ---------------------------------------------------------------------------------------------------------


def _start(arguments: argparse.Namespace) -> int:
    if arguments.join and not arguments.members:
        raise UsageError("--join needs a member", f"Name it: {typed(arguments.dir, 'start', 'm3', '--join')}")
    cluster = LocalCluster.load(arguments.dir)
    if cluster is None:
        if arguments.members:
            raise _no_cluster(arguments)
        cluster = _make(arguments)
    else:
        _reject_other_shape(cluster, arguments)
    _start_members(cluster, _named(cluster, arguments.members) or cluster.members, arguments.join)
    return EXIT_OK


def _make(arguments: argparse.Namespace) -> LocalCluster:
    base_port = DEFAULT_BASE_PORT if arguments.base_port is None else arguments.base_port
    cluster = LocalCluster.plan(arguments.dir, arguments.size or DEFAULT_SIZE, base_port)
    reject_taken_ports(cluster.members, on_other_ports(cluster, cluster.directory))  # before there is a directory
    with locked(arguments.dir):
        made_meanwhile = LocalCluster.load(arguments.dir)
        if made_meanwhile is None:
            cluster.save()
    return made_meanwhile or cluster


def _reject_other_shape(cluster: LocalCluster, arguments: argparse.Namespace) -> None:
    """A cluster keeps the shape that it was made with."""
    made = {"--size": len(cluster.members), "--base-port": cluster.members[0].client_port}
    for flag, wanted in (("--size", arguments.size), ("--base-port", arguments.base_port)):
        if wanted not in (None, made[flag]):
            raise StartError(
                f"the cluster in {cluster.directory} was made with {flag} {made[flag]}",
                f"Start it without {flag}; or make another with --dir; or stop it and remove {cluster.directory}",
            )


def _start_members(cluster: LocalCluster, wanted: Sequence[LocalMember], join: bool = False) -> None:
    with locked(cluster.directory):
        dead = [each for each in wanted if each.process.state is State.DEAD]
        launcher.spawn(cluster, dead, _say, join)
    for member in wanted:
        if member.process.state is State.PAUSED:
            _say(f"{member.name} is paused. Resume it: {typed(cluster.directory, 'resume', member.name)}")
        elif member not in dead:
            _say(f"{member.name} is already running")
    if not launcher.can_elect(cluster):
        _say(f"No leader can be elected until {cluster.quorum} of {len(cluster.members)} members are running.")
        return
    with _progress() as progress:
        view = launcher.wait_serving(cluster, dead, progress)
    _say(f"{table.headline(view)}.")
    if len(dead) == len(cluster.members):
        _say(what_next(cluster))


@contextmanager
def _progress() -> Iterator[Callable[[str], None]]:
    """On a terminal one line that changes; in a pipe a new line for each change."""
    if sys.stdout.isatty():
        from rich.console import Console

        with Console().status("starting") as status:
            yield status.update
        return
    told: list[str] = []

    def tell(line: str) -> None:
        if line not in told:
            told.append(line)
            _say(line)

    yield tell


# --- looking ----------------------------------------------------------------------------------------------------------


def _status(arguments: argparse.Namespace) -> int:
    cluster = _open(arguments)
    as_json = arguments.output == "json"
    if arguments.watch:
        if as_json or not sys.stdout.isatty():
            _watch_plain(cluster, as_json)
        else:
            _watch_on_terminal(cluster)
        return EXIT_OK
    view = look(cluster)
    if as_json:
        sys.stdout.write(table.as_json(view, cluster))
    elif sys.stdout.isatty():
        from rich.console import Console

        console = Console()
        console.print(table.as_rich(view, console.width))
    else:
        sys.stdout.write(table.as_text(view))
    return EXIT_OK


def _watch_on_terminal(cluster: LocalCluster) -> None:
    from rich.console import Console
    from rich.live import Live

    changes, console = ChangeLog(), Console()
    with _until_interrupted(), Live(console=console, auto_refresh=False) as live:
        while True:
            view = look(cluster)
            changes.record(view, time.strftime("%H:%M:%S"), time.monotonic())
            live.update(table.as_rich(view, console.width, changes.lines), refresh=True)
            time.sleep(WATCH_INTERVAL_S)


def _watch_plain(cluster: LocalCluster, as_json: bool) -> None:
    """For a pipe: one JSON line or one table after the other."""
    changes = ChangeLog()
    with _until_interrupted():
        while True:
            view = look(cluster)
            clock = time.strftime("%H:%M:%S")
            news = "".join(f"{line}\n" for line in changes.record(view, clock, time.monotonic()))
            sys.stdout.write(table.as_json(view, cluster) if as_json else f"{table.as_text(view)}{news}\n")
            sys.stdout.flush()
            time.sleep(WATCH_INTERVAL_S)


@contextmanager
def _until_interrupted() -> Iterator[None]:
    """Ctrl-C is the normal way to end watching, so it is no error."""
    try:
        yield
    except KeyboardInterrupt:
        pass


def _logs(arguments: argparse.Namespace) -> int:
    cluster = _open(arguments)
    members = _named(cluster, arguments.members)
    for member in members:
        if len(members) > 1:
            _say(f"--- {member.log} ---")
        _say(launcher.tail(member.log, max(1, arguments.lines)))
    return EXIT_OK


def _env(arguments: argparse.Namespace) -> int:
    cluster = _open(arguments)
    _say("export ETCDCTL_API=3")
    _say(f"export ETCDCTL_ENDPOINTS={cluster.endpoints}")
    return EXIT_OK


# --- doing things to members ------------------------------------------------------------------------------------------


def _kill(arguments: argparse.Namespace) -> int:
    cluster = _open(arguments)
    with locked(cluster.directory):
        for member in _named(cluster, arguments.members):
            _send(member, signal.SIGKILL, State.DEAD)
            _say(f"{member.name} killed. Start it again: {typed(cluster.directory, 'start', member.name)}")
    return EXIT_OK


def _pause(arguments: argparse.Namespace) -> int:
    cluster = _open(arguments)
    with locked(cluster.directory):
        for member in _named(cluster, arguments.members):
            _send(member, signal.SIGSTOP, State.PAUSED)
            _say(f"{member.name} paused. Resume it: {typed(cluster.directory, 'resume', member.name)}")
    return EXIT_OK


def _resume(arguments: argparse.Namespace) -> int:
    cluster = _open(arguments)
    with locked(cluster.directory):
        for member in _named(cluster, arguments.members):
            was_paused = member.process.state is State.PAUSED
            _send(member, signal.SIGCONT, State.RUNNING)
            _say(f"{member.name} {'resumed' if was_paused else 'was not paused'}")
    return EXIT_OK


def _send(member: LocalMember, number: signal.Signals, state: State) -> None:
    """Returns when the signal has shown its effect. Raises StartError if the member is not running."""
    if not member.process.send(number):
        raise StartError(f"{member.name} is not running", f"Start it: {typed(member.directory, 'start', member.name)}")
    member.process.wait_for(state, SIGNAL_S)


def _stop(arguments: argparse.Namespace) -> int:
    cluster = _open(arguments)
    _stop_members(cluster, _named(cluster, arguments.members) or cluster.members)
    if not arguments.members:
        _say(
            f"The data is kept in {cluster.directory}.\n"
            f"Start again: {typed(cluster.directory, 'start')}\n"
            f"Delete it:   rm -r {shlex.quote(str(cluster.directory))}"
        )
    return EXIT_OK


def _restart(arguments: argparse.Namespace) -> int:
    cluster = _open(arguments)
    members = _named(cluster, arguments.members)
    _stop_members(cluster, members)
    _start_members(cluster, members)
    return EXIT_OK


def _stop_members(cluster: LocalCluster, members: Sequence[LocalMember]) -> None:
    with locked(cluster.directory):
        told = [each for each in members if each.process.send(signal.SIGTERM)]
        for member in told:
            member.process.send(signal.SIGCONT)  # a paused process cannot handle SIGTERM
        for member in members:
            if member not in told:
                _say(f"{member.name} is not running")
            elif member.process.wait_for(State.DEAD, STOP_S):
                _say(f"{member.name} stopped")
            else:
                _send(member, signal.SIGKILL, State.DEAD)
                _say(f"{member.name} did not stop within {STOP_S:.0f} s and was killed; see {member.log}")


# --- which cluster, which members -------------------------------------------------------------------------------------


def _open(arguments: argparse.Namespace) -> LocalCluster:
    cluster = LocalCluster.load(arguments.dir)
    if cluster is None:
        raise _no_cluster(arguments)
    return cluster


def _no_cluster(arguments: argparse.Namespace) -> StartError:
    return StartError(
        f"there is no cluster in {arguments.dir}",
        f"Make one: {typed(arguments.dir, 'start')}; or name its directory with --dir",
    )


def _named(cluster: LocalCluster, names: Sequence[str]) -> list[LocalMember]:
    """In the order given, each once. Raises UsageError for an unknown member, StartError if there is no leader."""
    chosen: dict[str, LocalMember] = {}
    for name in names:
        member = _leader(cluster) if name == "leader" else cluster.member(name)
        if member is None:
            known = ", ".join(each.name for each in cluster.members)
            raise UsageError(f"there is no member {name!r} in {cluster.directory}", f"Choose one of {known}, or leader")
        chosen[member.name] = member
    return list(chosen.values())


def _leader(cluster: LocalCluster) -> LocalMember:
    leader = look(cluster).leader
    member = None if leader is None else cluster.member(leader)
    if member is None:
        raise StartError("the cluster has no leader at the moment", f"See {typed(cluster.directory, 'status')}")
    return member


_VERBS: Final[Mapping[str, Callable[[argparse.Namespace], int]]] = {
    "start": _start,
    "status": _status,
    "kill": _kill,
    "pause": _pause,
    "resume": _resume,
    "restart": _restart,
    "stop": _stop,
    "logs": _logs,
    "env": _env,
}
