"""The connection flags, and the clients that are built from them.

Names, defaults and ETCDCTL_* variables are etcdctl's. A flag overrides its variable, where etcdctl would exit with an
error.
"""

from __future__ import annotations

import os
import sys
from collections.abc import Callable, Mapping, Sequence
from contextlib import suppress
from functools import cache
from typing import TYPE_CHECKING, Any, Final, NamedTuple

from raftkv.cli.framework.failures import EXIT_BAD_ARGUMENTS, EXIT_BAD_CONNECTION, ArgumentError, CommandError
from raftkv.cli.framework.flags import DURATION, LIST, NUMBER, TEXT, Flag, ParsedArgs, by_name, store
from raftkv.cli.framework.program import program_name
from raftkv.cli.framework.stdin import as_password, first_line_of_file, read_hidden, read_prompted
from raftkv.cli.output.stdio import write_stderr
from raftkv.config.env_files import client_value, client_warnings
from raftkv.config.nearest import nearest
from raftkv.config.passwords import read_password
from raftkv.errors import StartError, UsageError

if TYPE_CHECKING:
    from raftkv.client import Client
    from raftkv.config.urls import Url
    from raftkv.pb import rpc_pb2
    from raftkv.rpc.tls.contexts import Tls

TLS_FLAGS: Final = (
    Flag("cacert", "CA certificates to verify the server with (the system's)", TEXT, metavar="FILE"),
    Flag("cert", "client certificate", TEXT, metavar="FILE"),
    Flag("key", "private key of the client certificate", TEXT, metavar="FILE"),
    Flag("insecure-skip-tls-verify", "do not verify the server's certificate (for testing only)"),
)
CONNECTION_FLAGS: Final = (
    Flag("endpoints", "client URLs of the members (127.0.0.1:2379)", LIST, metavar="HOST:PORT,..."),
    Flag("user", "user to log in as; prompts if PASSWORD is omitted", TEXT, metavar="NAME[:PASSWORD]"),
    Flag("password", "password of --user", TEXT),
    *TLS_FLAGS,
    Flag("command-timeout", "give up after this time, also if no server is listening (5s)", DURATION, default=5.0),
    Flag("dial-timeout", "how long to wait for a connection to one member", DURATION),
    Flag("auth-jwt-token", "log in with this token instead of a password", TEXT, is_hidden=True),
    Flag("discovery-srv", "find the members in the SRV records of a domain", TEXT, "d", is_hidden=True),
    Flag("discovery-srv-name", "suffix of the SRV service names", TEXT, is_hidden=True),
    Flag("insecure-discovery", "also use SRV records of members without TLS", default=True, is_hidden=True),
    Flag("insecure-transport", "false: use TLS for addresses without a scheme", default=True, is_hidden=True),
)
PASSWORD_FILE: Final = Flag("password-file", "file with the password of --user", TEXT, metavar="FILE")
GLOBAL_FLAGS: Final = (
    *CONNECTION_FLAGS,
    Flag("output", "json: raftkv's own JSON, with keys and values as text", TEXT, "o", "", ("text", "json")),
    Flag("write-out", "etcdctl's formats", TEXT, "w", "simple", ("simple", "json", "fields", "table", "protobuf")),
    Flag("hex", "print bytes in hexadecimal"),
    Flag("debug", "print the value of every global flag to stderr", is_hidden=True),
    Flag("max-request-bytes", "has no effect", NUMBER, is_hidden=True),
    Flag("max-recv-bytes", "has no effect", NUMBER, is_hidden=True),
    Flag("keepalive-time", "has no effect", DURATION, default=2.0, is_hidden=True),
    Flag("keepalive-timeout", "has no effect", DURATION, default=6.0, is_hidden=True),
)
"""The flags of every client command. etcdctl has all of them except --output."""

GLOBAL: Final[Mapping[str, Flag]] = by_name(GLOBAL_FLAGS)
DEFAULT_ENDPOINTS: Final = ("127.0.0.1:2379",)
_PREFIX: Final = "ETCDCTL_"
_OTHER_VARIABLES: Final = frozenset({"ETCDCTL_API", "ETCDCTL_WATCH_KEY", "ETCDCTL_WATCH_RANGE_END"})


def variable(flag: Flag) -> str:
    return _PREFIX + flag.name.upper().replace("-", "_")


def with_environment(args: ParsedArgs, environ: Mapping[str, str]) -> ParsedArgs:
    """Fill in the global flags that were not set from the ETCDCTL_* variables. Raises ArgumentError."""
    values: dict[str, Any] = dict(args.values)
    names = {variable(flag): flag.name for flag in GLOBAL_FLAGS}
    for each in sorted(each for each in environ if each.startswith(_PREFIX)):
        if each not in names:
            match = "" if each in _OTHER_VARIABLES else nearest(each.removeprefix(_PREFIX), GLOBAL)
            if match:
                write_stderr(f"raftkv: {each} is set, but has no effect. Did you mean {variable(GLOBAL[match])}?\n")
            continue
        flag = args.table.get(names[each])
        text = client_value(each, environ[each])
        if flag is None or flag.is_ignored or args.has(flag.name) or not text:
            continue
        if flag.name != "password" or ":" not in args["user"]:  # --user=NAME:PASSWORD overrides the variable
            store(values, flag, text, each)
    return args.with_values(values)


@cache
def warn_about_env_file() -> None:
    """Once. Not for every command: a password may really contain " #", and its owner could not silence the warning."""
    for warning in client_warnings(os.environ):
        write_stderr(f"raftkv: warning: {warning}\n")


def print_global_flags(args: ParsedArgs) -> None:
    """For --debug."""
    for flag in GLOBAL_FLAGS:
        value = "***" if flag.name in ("password", "user", "auth-jwt-token") and args[flag.name] else args[flag.name]
        write_stderr(f"{variable(flag)}={value}\n")


# --- endpoints --------------------------------------------------------------------------------------------------------


def endpoints_of(args: ParsedArgs) -> tuple[str, ...]:
    """Raises CommandError."""
    if args["discovery-srv"]:
        return _discover(args)
    if args.has("endpoints") and not args["endpoints"]:
        # Probably an unset variable in a script. The default endpoint may belong to a different cluster.
        raise ArgumentError("--endpoints is empty", "Specify a member, or omit --endpoints", EXIT_BAD_CONNECTION)
    _reject_unused_tls_flags(args)
    return args["endpoints"] or DEFAULT_ENDPOINTS


def _reject_unused_tls_flags(args: ParsedArgs) -> None:
    """Variables do not count: they are set once, also for the calls to other clusters. Raises ArgumentError."""
    endpoints = args["endpoints"]
    if not endpoints or not all(each.startswith(("http://", "unix:")) for each in endpoints):
        return
    for name in ("cacert", "cert", "key"):
        if name in args.typed and args[name]:
            hint = "Write https:// in --endpoints. To call without TLS, omit --cacert, --cert and --key"
            raise ArgumentError(f"--{name} needs an https:// URL, not {endpoints[0]}", hint, EXIT_BAD_ARGUMENTS)


def endpoints_of_member(member: rpc_pb2.Member) -> tuple[str, ...]:
    """Its advertised client URLs, unless RAFTKV_MEMBER_URL overrides them. Raises CommandError."""
    template = client_value("RAFTKV_MEMBER_URL", os.environ.get("RAFTKV_MEMBER_URL", ""))
    if not template or not member.name:
        return tuple(member.clientURLs)
    if "{name}" not in template:
        text = "RAFTKV_MEMBER_URL lacks {name}, so it is the same for all members"
        raise CommandError(text, "For example: http://{name}:2379", EXIT_BAD_ARGUMENTS)
    return (template.replace("{name}", member.name),)


def _discover(args: ParsedArgs) -> tuple[str, ...]:
    from raftkv.server.bootstrap.srv_records import NoRecordsError, look_up  # slow to import, and rarely needed

    domain = args["discovery-srv"]
    suffix = f"-{args['discovery-srv-name']}" if args["discovery-srv-name"] else ""
    found: list[str] = []
    errors: list[str] = []
    schemes = {"https": "etcd-client-ssl"} | ({"http": "etcd-client"} if args["insecure-discovery"] else {})
    for scheme, service in schemes.items():
        try:
            records = sorted(look_up(f"_{service}{suffix}._tcp.{domain}"))
        except NoRecordsError as failure:
            errors.append(str(failure))
            continue
        found += [f"{scheme}://{record.host}:{record.port}" for record in records]
    if not found:
        raise CommandError(f"no SRV record of {domain} names a member: {'; '.join(errors) or 'there are none'}")
    return tuple(found)


# --- login ------------------------------------------------------------------------------------------------------------


Password = str | Callable[[], str]
"""A function is called at each login."""


class Login(NamedTuple):
    user: str | None
    password: Password | None

    def current_password(self) -> str | None:
        return self.password() if callable(self.password) else self.password


def login_of(args: ParsedArgs) -> Login:
    """Takes a missing password from a file on stdin, or prompts for it. Raises CommandError."""
    name = args["user"]
    if not name or args["auth-jwt-token"]:
        return Login(None, None)
    if args["password"]:
        return Login(name, args["password"])
    name, colon, password = name.partition(":")
    if colon:
        return Login(name, password)
    if program_name() != "etcdctl" and (password := as_password(first_line_of_file())):  # etcdctl prompts first
        return Login(name, password)
    return Login(name, ask_password("Password: ", f"write --user {name}:PASSWORD"))


def login_with_file(args: ParsedArgs) -> Login:
    """`login_of` for a command that has --password-file. Raises CommandError."""
    if not args.has("password-file"):
        return login_of(args)
    if not args["user"]:
        raise ArgumentError("--password-file needs --user", code=EXIT_BAD_ARGUMENTS)
    return Login(args["user"], follow_password_file(args["password-file"]))


def follow_password_file(file: str) -> Callable[[], str]:
    """A function that returns the first line of the file, read again: a command may outlive a change of the password.
    It keeps the last one if the file is a pipe, or is missing or empty while it is replaced. Raises ArgumentError."""
    try:
        password = read_password(file)
    except ValueError as failure:
        raise ArgumentError(f"cannot read the password from {file}: {failure}", code=EXIT_BAD_ARGUMENTS) from None

    def current() -> str:
        nonlocal password
        if os.path.isfile(file):
            with suppress(ValueError):
                password = read_password(file) or password
        return password

    return current


def ask_password(prompt: str, instead: str) -> str:
    """`instead`: how to pass the password without a terminal. Raises CommandError."""
    if sys.stdin.isatty():
        line = read_hidden(prompt)
    elif program_name() == "etcdctl":  # scripts pipe passwords to it
        line = read_prompted(prompt)
    else:
        raise ArgumentError("the password is missing", f"There is no terminal to prompt on: {instead}")
    if not line:
        raise CommandError("no password was entered", f"Try again, or {instead}")
    return os.fsdecode(line.rstrip(b"\r\n")) if sys.stdin.isatty() else as_password(line)


# --- clients ----------------------------------------------------------------------------------------------------------


def connect(args: ParsedArgs, endpoints: Sequence[str], login: Login, *, waits: bool) -> Client:
    """`waits`: for a server that does not serve yet, as etcdctl does. Raises ArgumentError."""
    from raftkv.client import Client
    from raftkv.client._starting import not_waiting_for_start

    try:
        client = Client(**client_arguments(args, endpoints, login), wait_for_ready=waits)
    except UnicodeEncodeError:
        raise  # `translating_client_errors` has a message for it
    except ValueError as error:
        raise ArgumentError(str(error), code=EXIT_BAD_ARGUMENTS) from None
    return client if waits else not_waiting_for_start(client)


def client_arguments(args: ParsedArgs, endpoints: Sequence[str], login: Login) -> dict[str, Any]:
    """The keyword arguments of Client and AsyncClient. Raises ArgumentError."""
    for name in ("cacert", "cert", "key"):
        if args.has(name) and not args[name]:
            raise ArgumentError(f"--{name} is empty", f"Specify a file, or omit --{name}", EXIT_BAD_ARGUMENTS)
    prefers_tls = bool(args["cacert"] or args["cert"] or args["key"] or not args["insecure-transport"])
    addresses = [
        f"https://{each}" if prefers_tls and "://" not in each and not each.startswith("unix") else each
        for each in endpoints
    ]
    # The TLS files may come from the environment, and must not get in the way of an http:// address.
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


def tls_flags_set(args: ParsedArgs) -> list[str]:
    return [f"--{flag.name}" for flag in TLS_FLAGS if args[flag.name]]


def tls_for(url: Url, args: ParsedArgs) -> Tls | None:
    """The TLS context for one URL, or None if it is plaintext. Raises UsageError, or StartError for unusable files."""
    if not url.is_tls:
        if flags := tls_flags_set(args):
            raise UsageError(f"{flags[0]} needs an https:// URL, not {url}")
        return None
    if bool(args["cert"]) != bool(args["key"]):
        raise UsageError("--cert and --key must be given together")
    from raftkv.rpc.tls.contexts import client_tls
    from raftkv.rpc.tls.settings import FileNames, TlsFilesError, TlsSettings

    settings = TlsSettings(
        cert_file=args["cert"],
        key_file=args["key"],
        ca_file=args["cacert"],
        skips_verification=args["insecure-skip-tls-verify"],
        names=FileNames("--cert", "--key", "--cacert"),
    )
    try:
        return client_tls(settings)
    except TlsFilesError as failure:
        raise StartError(failure.text, failure.hint) from failure
