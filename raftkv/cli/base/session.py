"""One run of a verb: its command line, its client and its output."""

from __future__ import annotations

from functools import cached_property
from typing import TYPE_CHECKING, Any, Final, TypeVar

from raftkv.cli.base.connection import connect, endpoints_of, login_of
from raftkv.cli.base.failures import EXIT_BAD_ARGUMENTS, EXIT_BAD_VALUE, VerbError
from raftkv.cli.command import program_name
from raftkv.cli.output.stream import Format, Output

if TYPE_CHECKING:
    from google.protobuf.message import Message

    from raftkv.cli.base.connection import Login
    from raftkv.cli.base.flags import Given
    from raftkv.client import Client
    from raftkv.client._methods import Method

    R = TypeVar("R", bound=Message)


class Session:
    def __init__(self, given: Given, formats: frozenset[str]) -> None:
        """Raises VerbError for a format that the verb does not have."""
        self.given: Final = given
        self.out: Final = Output(_form(given, formats), given["hex"])

    @property
    def arguments(self) -> tuple[str, ...]:
        return self.given.arguments

    def flag(self, name: str) -> Any:
        return self.given[name]

    def one_argument(self, what: str) -> str:
        """Raises VerbError."""
        if len(self.arguments) != 1:
            raise VerbError(f"one argument is needed: {what}", code=EXIT_BAD_ARGUMENTS)
        return self.arguments[0]

    def no_arguments(self) -> None:
        """Raises VerbError."""
        if self.arguments:
            raise VerbError(f"{self.arguments[0]!r} is one argument too many", code=EXIT_BAD_ARGUMENTS)

    @cached_property
    def endpoints(self) -> tuple[str, ...]:
        return endpoints_of(self.given)

    @cached_property
    def client(self) -> Client:
        return self.client_of(*self.endpoints)

    def client_of(self, *endpoints: str) -> Client:
        """A client for these members only. Raises VerbError."""
        return connect(self.given, endpoints, self._login)

    @cached_property
    def _login(self) -> Login:
        return login_of(self.given)

    def call(self, method: Method[R], request: Message) -> R:
        """Raises EtcdError."""
        return call(self.client, method, request)


def call(client: Client, method: Method[R], request: Message) -> R:
    """Raises EtcdError."""
    return client.call(method.name, request, method.answer, repeatable=method.repeatable)


def _form(given: Given, formats: frozenset[str]) -> Format:
    import sys

    output, wanted = given["output"], given["write-out"]
    if output not in ("", "text", "json"):
        raise VerbError(f"-o {output}: there is no such format", "Choose text or json", EXIT_BAD_VALUE)
    if output == "json":
        return Format.PROGRAMS
    if not given.has("write-out"):
        return Format.PRETTY if sys.stdout.isatty() and program_name() == "raftkv" else Format.SIMPLE
    if wanted not in formats:
        known = ", ".join(sorted(formats))
        raise VerbError(
            f"-w {wanted}: this command does not have this format", f"Choose one of {known}", EXIT_BAD_VALUE
        )
    return Format(wanted)
