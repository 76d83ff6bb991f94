"""The flags that all verbs share, and the way from them to a client.

Names, defaults and ETCDCTL_* variables are those of etcdctl. A flag wins over its variable; etcdctl refuses to
run then.
"""

from __future__ import annotations

import os
import sys
from collections.abc import Mapping, Sequence
from pathlib import Path
from typing import TYPE_CHECKING, Any, Final, NamedTuple

from raftkv.cli.framework.failures import EXIT_BAD_ARGUMENTS, EXIT_BAD_CONNECTION, CommandError
from raftkv.cli.framework.flags import DURATION, LIST, NUMBER, TEXT, Flag, ParsedArgs, by_name, store
from raftkv.config.nearest import nearest

if TYPE_CHECKING:
    from raftkv.client import Client
    from raftkv.pb import rpc_pb2

FORMATS: Final = ("simple", "json", "fields", "table", "protobuf")
OWN_FORMATS: Final = ("text", "json")

_OUTPUT_HELP: Final = "for programs: json has keys and values as text, and ids as other commands take them"

GLOBAL_FLAGS: Final = (
    Flag("endpoints", "members to call; the first that answers is used", LIST, metavar="HOST:PORT,..."),
    Flag("output", _OUTPUT_HELP, TEXT, "o", "", OWN_FORMATS),
    Flag("write-out", "the formats of etcdctl", TEXT, "w", "simple", FORMATS),
    Flag("hex", "print bytes in hexadecimal"),
    Flag("user", "log in; without PASSWORD it is asked for", TEXT, metavar="NAME[:PASSWORD]"),
    Flag("password", "password of --user", TEXT),
    Flag("cacert", "CA certificates to verify the server with", TEXT, metavar="FILE", completes="file"),
    Flag("cert", "client certificate", TEXT, metavar="FILE", completes="file"),
    Flag("key", "private key of the client certificate", TEXT, metavar="FILE", completes="file"),
    Flag("insecure-skip-tls-verify", "accept any certificate of the server (for tests only)"),
    Flag("command-timeout", "give up after this time (5s)", DURATION, default=5.0),
    Flag("auth-jwt-token", "log in with this token instead of a password", TEXT, is_hidden=True),
    Flag("discovery-srv", "find the members in the SRV records of a domain", TEXT, "d", is_hidden=True),
    Flag("discovery-srv-name", "part of the names of these records", TEXT, is_hidden=True),
    Flag("insecure-discovery", "also use members that the records list without TLS", default=True, is_hidden=True),
    Flag("insecure-transport", "false: use TLS for addresses without a scheme", default=True, is_hidden=True),
    Flag("debug", "print the value of every shared flag to stderr", is_hidden=True),
    Flag("max-request-bytes", "refuse to send a larger request", NUMBER, is_hidden=True),
    Flag("max-recv-bytes", "refuse a larger answer", NUMBER, is_hidden=True),
    Flag("dial-timeout", "how long to wait for a connection to one member", DURATION, is_hidden=True),
    Flag("keepalive-time", "has no effect", DURATION, default=2.0, is_hidden=True),
    Flag("keepalive-timeout", "has no effect", DURATION, default=6.0, is_hidden=True),
)
"""All but `output` are etcdctl's."""

GLOBAL: Final[Mapping[str, Flag]] = by_name(GLOBAL_FLAGS)
DEFAULT_ENDPOINTS: Final = ("127.0.0.1:2379",)
_PREFIX: Final = "ETCDCTL_"
_OTHER_VARIABLES: Final = frozenset({"ETCDCTL_API", "ETCDCTL_WATCH_KEY", "ETCDCTL_WATCH_RANGE_END"})


def variable(flag: Flag) -> str:
    return _PREFIX + flag.name.upper().replace("-", "_")


def with_environment(args: ParsedArgs, environ: Mapping[str, str]) -> ParsedArgs:
    """With the values of ETCDCTL_* variables for flags that were not given. Raises CommandError."""
    values: dict[str, Any] = dict(args.values)
    flags = {variable(flag): flag for flag in GLOBAL_FLAGS}
    for name in sorted(each for each in environ if each.startswith(_PREFIX)):
        flag = flags.get(name)
        if flag is None:
            match = "" if name in _OTHER_VARIABLES else nearest(name.removeprefix(_PREFIX), GLOBAL)
            if match:
                meant = variable(GLOBAL[match])
                sys.stderr.write(f"raftkv: {name} is set, but has no effect. Did you mean {meant}?\n")
        elif flag.name == "password" and ":" in args.values.get("user", ""):
            pass  # --user has the password
        elif flag.name not in args.values and environ[name]:
            store(values, flag, environ[name], name)
    return args.with_values(values)


def endpoints_of(args: ParsedArgs) -> tuple[str, ...]:
    """Raises CommandError."""
    if args["discovery-srv"]:
        found = _discovered(args)
        if found:
            return found
    if args.has("endpoints") and not args["endpoints"]:
        # Perhaps a script has not set its variable. The default may be another cluster than the one that is meant.
        raise CommandError("--endpoints is empty", "Name a member, or leave --endpoints out", EXIT_BAD_CONNECTION)
    return args["endpoints"] or DEFAULT_ENDPOINTS


def endpoints_of_member(member: rpc_pb2.Member) -> tuple[str, ...]:
    """The client URLs that it advertises, unless RAFTKV_MEMBER_URL says where members are reached from here.

    Raises CommandError."""
    template = os.environ.get("RAFTKV_MEMBER_URL")
    if not template or not member.name:
        return tuple(member.clientURLs)
    if "{name}" not in template:
        hint = "Write it like http://{name}:2379"
        raise CommandError(
            "RAFTKV_MEMBER_URL lacks {name}, so it is the same for all members", hint, EXIT_BAD_ARGUMENTS
        )
    return (template.replace("{name}", member.name),)


def _discovered(args: ParsedArgs) -> tuple[str, ...]:
    # Imported late: it loads parts of the server, and few use it.
    from raftkv.server.bootstrap.srv_records import NoRecordsError, look_up

    domain = args["discovery-srv"]
    suffix = f"-{args['discovery-srv-name']}" if args["discovery-srv-name"] else ""
    found: list[str] = []
    why: list[str] = []
    schemes = {"https": "etcd-client-ssl"} | ({"http": "etcd-client"} if args["insecure-discovery"] else {})
    for scheme, service in schemes.items():
        try:
            records = sorted(look_up(f"_{service}{suffix}._tcp.{domain}"))
        except NoRecordsError as failure:
            why.append(str(failure))
            continue
        found += [f"{scheme}://{record.host}:{record.port}" for record in records]
    if not found:
        raise CommandError(f"no SRV record of {domain} names a member: {'; '.join(why) or 'there are none'}")
    return tuple(found)


class Login(NamedTuple):
    user: str | None
    password: str | None


def connect(args: ParsedArgs, endpoints: Sequence[str], login: Login) -> Client:
    """Raises CommandError."""
    from raftkv.client import Client

    try:
        return Client(**client_arguments(args, endpoints, login))
    except UnicodeEncodeError:
        raise  # `explained` has a message for it
    except ValueError as error:
        raise CommandError(str(error), code=EXIT_BAD_ARGUMENTS) from None


def client_arguments(args: ParsedArgs, endpoints: Sequence[str], login: Login) -> dict[str, Any]:
    """What Client and AsyncClient take. Raises CommandError."""
    for name in ("cacert", "cert", "key"):
        if args.has(name) and not args[name]:
            raise CommandError(f"--{name} is empty", f"Name a file, or leave --{name} out", EXIT_BAD_ARGUMENTS)
    uses_tls = bool(args["cacert"] or args["cert"] or args["key"] or not args["insecure-transport"])
    addresses = [each if "://" in each or not uses_tls else _with_tls(each) for each in endpoints]
    # Files for TLS may come from the environment, and then an http:// address does not need them.
    is_tls = any(each.startswith(("https://", "unixs:")) for each in addresses)
    return {
        "endpoints": addresses,
        "user": login.user,
        "password": login.password,
        "ca": args["cacert"] if is_tls else None,
        "cert": args["cert"] if is_tls else None,
        "key": args["key"] if is_tls else None,
        "verify": not args["insecure-skip-tls-verify"],
        "timeout": args["command-timeout"],
        "connect_timeout": args["dial-timeout"] or None,
        "token": args["auth-jwt-token"] or None,
    }


def _with_tls(address: str) -> str:
    return address if address.startswith("unix") else f"https://{address}"


def login_of(args: ParsedArgs) -> Login:
    """Asks for a missing password. Raises CommandError."""
    name = args["user"]
    if not name or args["auth-jwt-token"]:
        return Login(None, None)
    if args["password"]:
        return Login(name, args["password"])
    name, colon, password = name.partition(":")
    return Login(name, password if colon else ask_password("Password: ", "write --user NAME:PASSWORD"))


def password_in(file: str) -> str:
    """The first line of the file. Raises CommandError."""
    try:
        return Path(file).read_text("utf-8-sig").partition("\n")[0]
    except (OSError, ValueError) as failure:
        raise CommandError(f"the password cannot be read from {file}: {failure}", code=EXIT_BAD_ARGUMENTS) from None


def ask_password(prompt: str, instead: str) -> str:
    """`instead`: what to do without a terminal. Raises CommandError."""
    import getpass

    if not sys.stdin.isatty():
        raise CommandError("the password is missing", f"There is no terminal to ask for it: {instead}")
    try:
        return getpass.getpass(prompt)
    except EOFError:
        sys.stderr.write("\n")  # the cursor is still behind the question
        raise CommandError("no password was typed", f"Try again, or {instead}") from None


def show_settings(args: ParsedArgs) -> None:
    """For --debug."""
    for flag in GLOBAL_FLAGS:
        value = "***" if flag.name in ("password", "user", "auth-jwt-token") and args[flag.name] else args[flag.name]
        sys.stderr.write(f"{variable(flag)}={value}\n")
