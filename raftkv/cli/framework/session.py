"""One run of a command: its arguments, its client and its output."""

from __future__ import annotations

import sys
from functools import cached_property
from typing import TYPE_CHECKING, Any, Final, TypeVar

from raftkv.cli.framework.connection import connect, endpoints_of, login_of
from raftkv.cli.framework.failures import EXIT_BAD_ARGUMENTS, EXIT_BAD_VALUE, CommandError
from raftkv.cli.framework.program import program_name
from raftkv.cli.output.stdio import write_stderr
from raftkv.cli.output.stream import Format, Output

if TYPE_CHECKING:
    from google.protobuf.message import Message

    from raftkv.cli.framework.connection import Login
    from raftkv.cli.framework.flags import ParsedArgs
    from raftkv.client import Client
    from raftkv.client._methods import Method

    R = TypeVar("R", bound=Message)


class Session:
    def __init__(self, args: ParsedArgs, formats: frozenset[str]) -> None:
        """`formats`: the supported values of --write-out; empty for an admin command. Raises CommandError."""
        self.args: Final = args
        self.out: Final = Output(_format(args, formats), args["hex"]) if formats else Output(Format.SIMPLE, False)

    @property
    def arguments(self) -> tuple[str, ...]:
        return self.args.positional

    def flag(self, name: str) -> Any:
        return self.args[name]

    def one_argument(self, what: str) -> str:
        """Raises CommandError."""
        if len(self.arguments) != 1:
            raise CommandError(f"expected one argument: {what}", code=EXIT_BAD_ARGUMENTS)
        return self.arguments[0]

    def no_arguments(self) -> None:
        """Raises CommandError."""
        if self.arguments:
            raise CommandError(f"unexpected argument {self.arguments[0]!r}", code=EXIT_BAD_ARGUMENTS)

    def notify(self, text: str) -> None:
        """Print the progress of a long command. With -o json it goes to stderr, since stdout is for the result."""
        if self.args["output"] == "json":
            write_stderr(f"{text}\n")
        else:
            self.out.text(text)
            self.out.flush()  # the next step may take a long time

    @cached_property
    def endpoints(self) -> tuple[str, ...]:
        return endpoints_of(self.args)

    @cached_property
    def client(self) -> Client:
        return self.client_of(*self.endpoints)

    def client_of(self, *endpoints: str, waits: bool = True) -> Client:
        """A client for these members only. `waits`: for one to serve, as etcdctl does. Raises CommandError."""
        return connect(self.args, endpoints, self.login, waits=waits)

    @cached_property
    def login(self) -> Login:
        return login_of(self.args)

    def call(self, method: Method[R], request: Message) -> R:
        """Raises EtcdError."""
        return call(self.client, method, request)


def call(client: Client, method: Method[R], request: Message) -> R:
    """Raises EtcdError."""
    return client.call(method.name, request, method.response, repeatable=method.repeatable)


def _format(args: ParsedArgs, formats: frozenset[str]) -> Format:
    output, wanted = args["output"], args["write-out"]
    if output not in ("", "text", "json"):
        raise CommandError(f"-o {output}: unknown format", "Choose text or json", EXIT_BAD_VALUE)
    if output == "json":
        return Format.NATIVE_JSON
    if not args.has("write-out"):
        return Format.PRETTY if sys.stdout.isatty() and program_name() == "raftkv" else Format.SIMPLE
    if wanted not in formats:
        hint = f"Choose one of {', '.join(sorted(formats))}"
        raise CommandError(f"-w {wanted}: this command does not support that format", hint, EXIT_BAD_VALUE)
    return Format(wanted)
