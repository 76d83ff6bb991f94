"""`raftkv cluster`: a cluster of processes on this machine, for development and failure testing.

`raftkv.tools.devcluster` manages the processes and the directory.
"""

from __future__ import annotations

import shlex
import signal
import sys
import time
from collections.abc import Callable, Iterator, Sequence
from contextlib import contextmanager, nullcontext, suppress
from functools import cache
from typing import TYPE_CHECKING, Final

from raftkv.cli.devcluster import table
from raftkv.cli.devcluster.changes import ChangeLog
from raftkv.cli.output.stdio import write_stdout
from raftkv.config.durations import parse_duration
from raftkv.errors import StartError, UsageError, require_64_bits
from raftkv.system.launcher.process import tail
from raftkv.system.remedies import remedy_for
from raftkv.tools.devcluster import launcher, password, proxies
from raftkv.tools.devcluster.directory import (
    DEFAULT_BASE_PORT,
    DEFAULT_SIZE,
    LocalCluster,
    LocalMember,
    locked,
    reject_taken_ports,
)
from raftkv.tools.devcluster.faults import Network, between, links_of
from raftkv.tools.devcluster.hints import DEFAULT_DIR, on_other_ports, typed, what_next
from raftkv.tools.devcluster.processes import State
from raftkv.tools.devcluster.toxiproxy import ComposeNetwork
from raftkv.tools.devcluster.view import view_of

if TYPE_CHECKING:
    from raftkv.cli.framework.flags import ParsedArgs
    from raftkv.cli.framework.session import Session

WATCH_INTERVAL_S: Final = 0.5
STOP_S: Final = 20.0
"""How long a member may take to stop after SIGTERM before it is killed. Acknowledged writes are on disk."""
SIGNAL_S: Final = 5.0
"""How long to wait for a signal to take effect."""
MAX_DELAY_MS: Final = 60_000


def _subcommand(function: Callable[[ParsedArgs], None]) -> Callable[[Session], None]:
    """Adds the default of --dir, and turns an OSError into a StartError."""

    def run(session: Session) -> None:
        try:
            function(session.args.with_values({"dir": DEFAULT_DIR, **session.args.values}))
        except BrokenPipeError:
            raise
        except OSError as failure:
            path = f"{failure.filename}: " if failure.filename else ""
            text = f"`raftkv cluster {function.__name__}` failed: {path}{failure.strerror}"
            raise StartError(text, remedy_for(failure)) from failure

    return run


def _say(line: str) -> None:
    write_stdout(f"{line}\n")
    sys.stdout.flush()


# --- starting ---------------------------------------------------------------------------------------------------------


@_subcommand
def start(args: ParsedArgs) -> None:
    require_64_bits()
    if args["join"] and not args.positional:
        raise UsageError("--join needs a member", f"For example: {typed(args['dir'], 'start', 'm3', '--join')}")
    cluster = LocalCluster.load(args["dir"])
    if cluster is None:
        if args.positional:
            raise _no_cluster(args)
        cluster = _create(args)
    else:
        _reject_different_layout(cluster, args)
    _reject_former_leader(cluster, args.positional, State.DEAD, "start")
    _start_members(cluster, _named(cluster, args.positional) or cluster.members, args["join"], args["direct"])


def _create(args: ParsedArgs) -> LocalCluster:
    base_port = args["base-port"] if args.has("base-port") else DEFAULT_BASE_PORT
    cluster = LocalCluster.plan(args["dir"], int(args["size"] or DEFAULT_SIZE), base_port)
    reject_taken_ports(cluster.members, on_other_ports(cluster, cluster.directory))  # before there is a directory
    password.check_variables()
    with locked(args["dir"]):
        existing = LocalCluster.load(args["dir"])
        if existing is None:
            cluster.save()
    return existing or cluster


def _reject_different_layout(cluster: LocalCluster, args: ParsedArgs) -> None:
    """The size and ports of a cluster are fixed when it is created."""
    created = {"size": len(cluster.members), "base-port": cluster.members[0].client_port}
    for name, value in created.items():
        if args.has(name) and int(args[name]) != value:
            raise StartError(
                f"the cluster in {cluster.directory} was created with --{name} {value}",
                f"Start it without --{name}; or create another with --dir; or stop it and remove {cluster.directory}",
            )


def _start_members(
    cluster: LocalCluster, wanted: Sequence[LocalMember], join: bool = False, direct: bool = False
) -> None:
    with locked(cluster.directory):
        dead = [each for each in wanted if each.process.state is State.DEAD]
        launcher.spawn(cluster, dead, _say, join, direct)
    for member in wanted:
        if member.process.state is State.PAUSED:
            _say(f"{member.name} is paused. Resume it: {typed(cluster.directory, 'resume', member.name)}")
        elif member not in dead:
            _say(f"{member.name} is already running")
    if not dead:
        password.reject_if_not_passed(cluster)
    if not launcher.can_elect(cluster):
        _say(f"No leader can be elected until {cluster.quorum} of {len(cluster.members)} members are running.")
        return
    if lines := proxies.LocalNetwork(cluster).faults().lines():
        _say("\n".join([*lines, f"Some members may not serve until: {typed(cluster.directory, 'heal')}"]))
        return
    with _progress() as progress:
        view = launcher.wait_serving(cluster, dead, progress)
    _say(f"{table.headline(view)}.")
    if serving := next((row for row in view.rows if row.page is not None), None):
        _say(f"Console: {_named(cluster, [serving.name])[0].client_url}/console")
    if len(dead) == len(cluster.members):
        _say(what_next(cluster, any((row.page or {}).get("requires_login") for row in view.rows)))


@contextmanager
def _progress() -> Iterator[Callable[[str], None]]:
    """On a terminal, one line that is updated; in a pipe, a new line for each change."""
    if sys.stdout.isatty():
        from rich.console import Console

        with Console().status("starting") as spinner:
            yield spinner.update
    else:
        yield cache(_say)


# --- status -----------------------------------------------------------------------------------------------------------


@_subcommand
def status(args: ParsedArgs) -> None:
    cluster = _open(args)
    as_json = args["output"] == "json"
    if args["watch"]:
        with suppress(KeyboardInterrupt):  # the normal way to stop watching
            if as_json or not sys.stdout.isatty():
                _watch_plain(cluster, as_json)
            else:
                _watch_on_terminal(cluster)
        return
    view = view_of(cluster)
    if as_json:
        write_stdout(table.as_json(view, cluster))
    elif sys.stdout.isatty():
        from rich.console import Console

        console = Console()
        console.print(table.as_rich(view, console.width))
    else:
        write_stdout(table.as_text(view))


def _watch_on_terminal(cluster: LocalCluster) -> None:
    from rich.console import Console
    from rich.live import Live

    changes, console = ChangeLog(), Console()
    with Live(console=console, auto_refresh=False) as live:
        while True:
            view = view_of(cluster)
            changes.record(view, time.strftime("%H:%M:%S"), time.monotonic())
            live.update(table.as_rich(view, console.width, changes.lines), refresh=True)
            time.sleep(WATCH_INTERVAL_S)


def _watch_plain(cluster: LocalCluster, as_json: bool) -> None:
    """For a pipe: one JSON line or one table after the other."""
    changes = ChangeLog()
    while True:
        view = view_of(cluster)
        clock = time.strftime("%H:%M:%S")
        events = "".join(f"{line}\n" for line in changes.record(view, clock, time.monotonic()))
        write_stdout(table.as_json(view, cluster) if as_json else f"{table.as_text(view)}{events}\n")
        sys.stdout.flush()
        time.sleep(WATCH_INTERVAL_S)


@_subcommand
def logs(args: ParsedArgs) -> None:
    cluster = _open(args)
    members = _named(cluster, args.positional)
    for member in members:
        if len(members) > 1:
            _say(f"--- {member.log} ---")
        _say(tail(member.log, max(1, args["lines"])))


@_subcommand
def env(args: ParsedArgs) -> None:
    cluster = _open(args)
    _say("export ETCDCTL_API=3")
    _say(f"export ETCDCTL_ENDPOINTS={cluster.endpoints}")


# --- signalling members -----------------------------------------------------------------------------------------------


@_subcommand
def kill(args: ParsedArgs) -> None:
    cluster = _open(args)
    with locked(cluster.directory):
        for member in _named(cluster, args.positional):
            _send(member, signal.SIGKILL, State.DEAD)
            proxies.stop(member)
            _say(f"{member.name} killed. Start it again: {typed(cluster.directory, 'start', member.name)}")


@_subcommand
def pause(args: ParsedArgs) -> None:
    cluster = _open(args)
    with locked(cluster.directory):
        for member in _named(cluster, args.positional):
            _send(member, signal.SIGSTOP, State.PAUSED)
            _say(f"{member.name} paused. Resume it: {typed(cluster.directory, 'resume', member.name)}")


@_subcommand
def resume(args: ParsedArgs) -> None:
    cluster = _open(args)
    with locked(cluster.directory):
        _reject_former_leader(cluster, args.positional, State.PAUSED, "resume")
        for member in _named(cluster, args.positional):
            was_paused = member.process.state is State.PAUSED
            _send(member, signal.SIGCONT, State.RUNNING)
            _say(f"{member.name} {'resumed' if was_paused else 'was not paused'}")


def _send(member: LocalMember, number: signal.Signals, state: State) -> None:
    """Returns when the signal has taken effect. Raises StartError if the member is not running."""
    if not member.process.send(number):
        raise StartError(f"{member.name} is not running", f"Start it: {typed(member.directory, 'start', member.name)}")
    member.process.wait_for(state, SIGNAL_S)


@_subcommand
def stop(args: ParsedArgs) -> None:
    cluster = _open(args)
    _stop_members(cluster, _named(cluster, args.positional) or cluster.members)
    if not args.positional:
        _say(
            f"The data is kept in {cluster.directory}.\n"
            f"Start again: {typed(cluster.directory, 'start')}\n"
            f"Delete it:   rm -r {shlex.quote(str(cluster.directory))}"
        )


@_subcommand
def restart(args: ParsedArgs) -> None:
    cluster = _open(args)
    members = _named(cluster, args.positional)
    password.check_variables()
    _stop_members(cluster, members)
    _start_members(cluster, members)


def _stop_members(cluster: LocalCluster, members: Sequence[LocalMember]) -> None:
    with locked(cluster.directory):
        signalled = [each for each in members if each.process.send(signal.SIGTERM)]
        for member in signalled:
            member.process.send(signal.SIGCONT)  # a paused process cannot handle SIGTERM
        for member in members:
            if member not in signalled:
                _say(f"{member.name} is not running")
            elif member.process.wait_for(State.DEAD, STOP_S):
                _say(f"{member.name} stopped")
            else:
                _send(member, signal.SIGKILL, State.DEAD)
                _say(f"{member.name} did not stop within {STOP_S:.0f} s and was killed; see {member.log}")
            proxies.stop(member)


# --- network faults ---------------------------------------------------------------------------------------------------


@_subcommand
def isolate(args: ParsedArgs) -> None:
    with _changing_links(args) as network:
        network.cut(between(network, [[member] for member in args.positional]))


@_subcommand
def split(args: ParsedArgs) -> None:
    with _changing_links(args) as network:
        network.cut(between(network, [side.split(",") for side in args.positional]))


@_subcommand
def cut(args: ParsedArgs) -> None:
    with _changing_links(args) as network:
        network.cut(links_of(network, args.positional))


@_subcommand
def delay(args: ParsedArgs) -> None:
    text, *members = args.positional
    invalid = UsageError(f"{text!r} is not 0 or a time from 1ms to 1m", "For example: delay 50ms leader")
    try:
        delay_ms = parse_duration(text) / 1e6
    except ValueError:
        raise invalid from None
    if delay_ms and not 1 <= delay_ms <= MAX_DELAY_MS:
        raise invalid
    with _changing_links(args) as network:
        network.delay(links_of(network, members), round(delay_ms))


@_subcommand
def heal(args: ParsedArgs) -> None:
    with _changing_links(args) as network:
        network.heal()


@_subcommand
def faults(args: ParsedArgs) -> None:
    _say_faults(_network(args))


@_subcommand
def leader(args: ParsedArgs) -> None:
    _say(_network(args).leader())


@contextmanager
def _changing_links(args: ParsedArgs) -> Iterator[Network]:
    """Prints all faults afterwards, including earlier ones."""
    network = _network(args)
    with nullcontext() if args["toxiproxy"] else locked(args["dir"]):
        yield network
    _say_faults(network)


def _say_faults(network: Network) -> None:
    _say("\n".join(network.faults().lines()) or "no link is cut or delayed")


def _network(args: ParsedArgs) -> Network:
    return ComposeNetwork(args["toxiproxy"]) if args["toxiproxy"] else proxies.LocalNetwork(_open(args))


# --- selecting cluster and members ------------------------------------------------------------------------------------


def _open(args: ParsedArgs) -> LocalCluster:
    cluster = LocalCluster.load(args["dir"])
    if cluster is None:
        raise _no_cluster(args)
    return cluster


def _no_cluster(args: ParsedArgs) -> StartError:
    return StartError(
        f"there is no cluster in {args['dir']}",
        f"Create one: {typed(args['dir'], 'start')}; or pass its directory with --dir",
    )


def _reject_former_leader(cluster: LocalCluster, names: Sequence[str], state: State, verb: str) -> None:
    """Raises StartError if `leader` is meant for a member in this state. The word would select its successor."""
    meant = [each.name for each in cluster.members if each.process.state is state]
    if "leader" in names and meant:
        raise StartError(
            f"`{verb} leader` would do nothing, because a {state.value} member is not the leader",
            f"Name the member: {typed(cluster.directory, verb, *meant)}",
        )


def _named(cluster: LocalCluster, names: Sequence[str]) -> list[LocalMember]:
    """In the order given, each once. Raises UsageError for an unknown member, StartError if there is no leader."""
    chosen: dict[str, LocalMember] = {}
    for name in names:
        member = cluster.member(proxies.LocalNetwork(cluster).leader() if name == "leader" else name)
        if member is None:
            known = ", ".join(each.name for each in cluster.members)
            raise UsageError(f"there is no member {name!r} in {cluster.directory}", f"Choose one of {known}, or leader")
        chosen[member.name] = member
    return list(chosen.values())
