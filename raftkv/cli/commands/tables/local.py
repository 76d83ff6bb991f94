"""The commands that run or check members on this machine, and those about the program itself."""

from __future__ import annotations

import importlib
from typing import Final

from raftkv.cli.framework.command import OUTPUT, Command, Group
from raftkv.cli.framework.connection import GLOBAL_FLAGS, TLS_FLAGS
from raftkv.cli.framework.flags import DIRECTORY, LIST, NUMBER, TEXT, Flag, Kind, choice_flag, ignored
from raftkv.config.durations import parse_seconds

SERVE_SYNTAX: Final = (
    'Flags take one or two dashes: --name=n1 or -name n1. A bool flag takes its value only after "=". Every setting '
    "has an environment variable, shown in brackets; setting both is an error."
)
SERVE: Final = Command(
    "serve",
    "",
    "Start a member",
    "serve:run",
    details=f"{SERVE_SYNTAX} Names and defaults are etcd's, except for the default of --log-format.",
    examples=(
        "raftkv serve --name=n1 --data-dir=/var/lib/raftkv",
        "raftkv serve --listen-client-urls=http://0.0.0.0:2379 --advertise-client-urls=http://10.0.0.1:2379",
        "ETCD_AUTO_COMPACTION_RETENTION=1h raftkv serve",
        "raftkv serve --config-file=raftkv.yml --print-config",
    ),
    is_admin=True,
    needs_linux=True,
    is_raw=True,
    load_flags=lambda: importlib.import_module("raftkv.cli.commands.serve_flags").flag_sections(),
)

# --- cluster ----------------------------------------------------------------------------------------------------------


def _cluster_command(name: str, usage: str, summary: str, *flags: Flag, details: str = "") -> Command:
    directory = Flag("dir", "directory of the cluster (./raftkv.cluster)", DIRECTORY)
    details = details or ("MEMBER is a number, a name, or the word leader: 2, m2, leader." if usage else "")
    return Command(
        name, usage, summary, f"cluster:{name}", (directory, *flags), details, is_admin=True, needs_linux=True
    )


_TOXIPROXY: Final = Flag(
    "toxiproxy", "act on a Compose cluster; deploy/cluster.sh sets this", TEXT, metavar="HOST:PORT"
)

CLUSTER: Final = Group(
    "cluster",
    "Run a local cluster for development and failure testing",
    (
        _cluster_command(
            "start",
            "[MEMBER...]",
            "Start the stopped members, creating the cluster if there is none",
            choice_flag("size", "number of members of a new cluster (3)", ("3", "5")),
            Flag("base-port", "first port of a new cluster; each member uses two (2379)", NUMBER, metavar="PORT"),
            Flag("join", "start the named members without data, after `raftkv member replace`"),
            Flag("direct", "start without proxies between the members: faster, but links cannot be cut or delayed"),
            details="MEMBER is a number, a name, or the word leader: 2, m2, leader. The cluster requires a login if "
            "ETCD_INITIAL_ROOT_PASSWORD_FILE names a file with root's password.",
        ),
        _cluster_command(
            "status",
            "",
            "Show the state, role and lag of each member",
            OUTPUT,
            Flag("watch", "refresh twice a second until Ctrl-C"),
        ),
        _cluster_command("kill", "MEMBER...", "Kill members with SIGKILL, to simulate a crash"),
        _cluster_command(
            "pause", "MEMBER...", "Freeze members with SIGSTOP: connections stay open but get no response"
        ),
        _cluster_command("resume", "MEMBER...", "Resume paused members"),
        _cluster_command("isolate", "MEMBER...", "Cut all links of each of these members", _TOXIPROXY),
        _cluster_command(
            "split",
            "SIDE...",
            "Cut the links between groups of members",
            _TOXIPROXY,
            details="SIDE is a list such as m1,m2 or leader,3. The remaining members form one more side.",
        ),
        _cluster_command("cut", "MEMBER MEMBER", "Cut the link between two members", _TOXIPROXY),
        _cluster_command(
            "delay",
            "TIME [MEMBER] [MEMBER]",
            "Delay all links, those of a member, or one, in each direction",
            _TOXIPROXY,
        ),
        _cluster_command("heal", "", "Restore all links that are cut or delayed", _TOXIPROXY),
        _cluster_command("faults", "", "List the links that are cut or delayed", _TOXIPROXY),
        _cluster_command("leader", "", "Print the name of the leader", _TOXIPROXY),
        _cluster_command("restart", "MEMBER...", "Stop members and start them again"),
        _cluster_command("stop", "[MEMBER...]", "Shut down the named members, or all of them, and keep their data"),
        _cluster_command(
            "logs",
            "MEMBER...",
            "Print the last lines of a member's log file",
            Flag("lines", "number of lines (20)", NUMBER, "n", 20),
        ),
        _cluster_command(
            "env",
            "",
            "Print the variables that point raftkv and etcdctl at the members",
            details='To set them in your shell: eval "$(raftkv cluster env)"',
        ),
    ),
    "The 3 or 5 members are processes on this machine, and keep running after the command exits. Their data, logs and "
    "process ids are in ./raftkv.cluster, or in --dir.",
    (
        "raftkv cluster start            # start m1, m2 and m3; m1 serves clients on port 2379",
        "raftkv cluster status --watch   # in a second terminal: show the leader and each member's lag",
        "raftkv cluster kill leader      # the others elect a new one",
        "raftkv cluster start            # restart the killed member; it catches up",
        "raftkv cluster pause 2          # freeze m2, as if its machine hung",
        "raftkv cluster resume 2",
        "raftkv cluster isolate leader   # clients still reach it, but the other members do not",
        "raftkv cluster delay 50ms 2     # the round trips of m2 take 100 ms longer",
        "raftkv cluster heal",
        "raftkv cluster stop             # the next start continues with the same data",
    ),
)

# --- link -------------------------------------------------------------------------------------------------------------

_LINK_ADDRESS: Final = "127.0.0.1:2470"


def _link_command(name: str, usage: str, summary: str, *flags: Flag, details: str = "") -> Command:
    address = Flag(
        "address", f"control address of the link ({_LINK_ADDRESS})", TEXT, default=_LINK_ADDRESS, metavar="HOST:PORT"
    )
    if "MEMBER" in usage:
        details += "\n\nMEMBER is the number of an endpoint of `link serve`, counted from 1. The default is all."
    run = f"link:{name.replace('-', '_')}"
    return Command(name, usage, summary, run, (address, OUTPUT, *flags), details, is_admin=True)


LINK: Final = Group(
    "link",
    "Cut a program off, delay it or drop its responses, to test it",
    (
        _link_command(
            "serve",
            "ENDPOINT...",
            "Forward a port to each member until Ctrl-C, and print these endpoints",
            Flag("host-whitelist", "more host names that control requests may use", LIST, metavar="NAME,..."),
            Flag("cert-file", "server certificate to present to programs", TEXT, metavar="FILE"),
            Flag("key-file", "private key of the server certificate", TEXT, metavar="FILE"),
            Flag("cacert", "CA certificates to verify the members with (the system's)", TEXT, metavar="FILE"),
            Flag(
                "cert", "client certificate for the members; programs then need one of --cacert", TEXT, metavar="FILE"
            ),
            Flag("key", "private key of the client certificate", TEXT, metavar="FILE"),
            details="""Each ENDPOINT is the client URL of a member of raftkv or etcd. The link's own endpoints take the
ports after that of --address; with port 0, all take free ports. Anyone who reaches --address can control the link.

TLS to an https:// endpoint passes through unchanged. Only drop-responses needs the TLS flags, to decrypt it.""",
        ),
        _link_command(
            "cut",
            "[MEMBER...]",
            "Hold back all traffic",
            details="It is delivered after `link heal`, as with TCP after an outage.",
        ),
        _link_command(
            "delay",
            "TIME [MEMBER...]",
            "Delay all traffic in each direction",
            details="TIME is at most a minute, such as 50ms. 0 removes the delay.",
        ),
        _link_command(
            "drop-responses",
            "[MEMBER...]",
            "Let writes apply without a response",
            details="A connection works until it has sent a call that can change keys. From then on it receives "
            "nothing, and `link heal` closes it.",
        ),
        _link_command("heal", "", "Remove all faults, and deliver what they have held back"),
        _link_command("reset", "", "Remove all faults, discard what they have held back, and clear the counts"),
        _link_command("status", "", "Show the endpoints, their faults, and what the faults have hit"),
    ),
    "A link is a proxy between one program and the members. Its faults add up until they are healed. Tests can also "
    "control it over HTTP: see docs/guide/link.md.",
    (
        "raftkv link serve 127.0.0.1:2379   # give your program the endpoint 127.0.0.1:2471",
        "raftkv link drop-responses         # in a second terminal",
        "raftkv link heal",
    ),
)

# --- doctor -----------------------------------------------------------------------------------------------------------


def _measuring_time(text: str) -> float:
    """A plain number means seconds."""
    seconds = parse_seconds(f"{text}s" if text.replace(".", "", 1).isdecimal() else text)
    if not 0 < seconds <= 3600:
        raise ValueError(f"{text!r} is not between 0 and an hour")
    return seconds


_DURATION: Final = Flag("duration", "how long to measure (10s)", Kind("TIME", _measuring_time, 10.0))

DOCTOR: Final = Group(
    "doctor",
    "Check whether a disk or a network is suitable for a member",
    (
        Command(
            "disk",
            "",
            "Measure fsync latency and check the volume",
            "doctor:disk",
            (
                Flag("dir", "directory to measure in (the current one)", DIRECTORY),
                Flag("size", "bytes per write (2300, as etcd recommends)", NUMBER, default=2300, metavar="BYTES"),
                _DURATION,
                OUTPUT,
            ),
            """It writes and syncs in --dir the way the WAL does. The disk is suitable if
- the p99 of fsync is less than 10 ms, as etcd recommends,
- the file system is local and persistent, and
- no cache appears to ignore fsync. Only a real power cut can prove this.

Use the directory that will hold the data, or the WAL if it has its own disk, and run the command as the member's user.
A member that is running on the same disk skews the result and is slowed down. The check uses 32 MiB in a temporary
directory raftkv-doctor-*, which is removed afterwards, also on Ctrl-C.""",
            is_admin=True,
            needs_linux=True,
        ),
        Command(
            "network",
            "ENDPOINT...",
            "Measure round-trip times to other members",
            "doctor:network",
            (_DURATION, OUTPUT, *TLS_FLAGS),
            """It measures each ENDPOINT in turn with GET /version, which raftkv and etcd serve on both client
and peer URLs. An ENDPOINT without a scheme uses http, or https if a TLS flag is set.

The network is suitable if the p99 round-trip time is less than 10 ms, which the default timeouts assume.""",
            is_admin=True,
        ),
    ),
    "The exit code is 0 if it is suitable, and 1 if it is not or cannot be measured.",
    ("raftkv doctor disk --dir=/var/lib/raftkv", "raftkv doctor network http://10.0.0.2:2380 http://10.0.0.3:2380"),
)

# --- the program itself -----------------------------------------------------------------------------------------------

COMPLETION: Final = Command(
    "completion",
    "bash|zsh|fish",
    "Print a shell script that completes commands, flags, keys and ids",
    "completion.shells:print_script",
    details="To enable completion, run the line for your shell. To keep it, add the line to ~/.bashrc, ~/.zshrc (after "
    "compinit) or ~/.config/fish/config.fish.",
    examples=("source <(raftkv completion bash)", "source <(raftkv completion zsh)", "raftkv completion fish | source"),
    takes=("shell",),
    is_admin=True,
)
COMPLETE: Final = Command(
    "__complete", "SHELL WORD...", "Print completions", "completion.shells:complete", is_admin=True, is_raw=True
)
"""The completion scripts call it."""
VERSION: Final = Command(
    "version",
    "",
    "Print the versions of the etcd API, raftkv and Python",
    "version:run",
    (*ignored(GLOBAL_FLAGS), OUTPUT),
    is_admin=True,
)
HELP: Final = Command("help", "[COMMAND...]", "Show help for a command", "", takes=("command",), is_admin=True)
"""The runner handles it."""
