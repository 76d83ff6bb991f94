"""`raftkv link`: a program's path to the members, which a test in any language can break."""

from __future__ import annotations

import json
import sys
from collections.abc import Sequence
from functools import cache, partial
from typing import TYPE_CHECKING, Any

from raftkv.cli.framework.failures import print_error
from raftkv.cli.output.stdio import write_stdout
from raftkv.config.urls import Url, with_scheme
from raftkv.display.units import counted
from raftkv.errors import StartError, UsageError
from raftkv.tools.link import remote

if TYPE_CHECKING:
    from raftkv.cli.framework.flags import ParsedArgs
    from raftkv.cli.framework.session import Session
    from raftkv.proxy.tls import ProxyTls


def serve(session: Session) -> None:
    # Slow to import, and the other commands should take effect quickly.
    import asyncio

    from raftkv.proxy.listener import Listener
    from raftkv.tools.link import server

    args = session.args
    tls = _load_tls(args)
    warn_once = cache(print_error)  # clients reconnect many times a second
    listeners = [Listener(target, tls, warn_once) for target in _targets(args, has_tls=tls is not None)]
    asyncio.run(server.serve(_address(args), listeners, args["host-whitelist"], partial(_print_addresses, args)))


def cut(session: Session) -> None:
    _call(session.args, "cut", member=session.args.positional)


def delay(session: Session) -> None:
    time, *members = session.args.positional
    _call(session.args, "delay", time=time, member=members)


def drop_responses(session: Session) -> None:
    _call(session.args, "drop-responses", member=session.args.positional)


def heal(session: Session) -> None:
    _call(session.args, "heal")


def reset(session: Session) -> None:
    _call(session.args, "reset")


def status(session: Session) -> None:
    _call(session.args, "status")


def _call(args: ParsedArgs, verb: str, **parameters: str | Sequence[str]) -> None:
    _print_faults(args, remote.call(_address(args), verb, **parameters))


# --- flags ------------------------------------------------------------------------------------------------------------


def _address(args: ParsedArgs) -> Url:
    invalid = UsageError(f"--address is {args['address']!r}, not HOST:PORT", "For example: --address=127.0.0.1:2470")
    try:
        address = Url.parse(with_scheme(args["address"], "http"))
        address.host.encode("idna")  # as the resolver does, which rejects an empty label with a UnicodeError
    except ValueError:
        raise invalid from None
    if address.scheme != "http" or not address.host:
        raise invalid
    return address


def _targets(args: ParsedArgs, has_tls: bool) -> list[Url]:
    from raftkv.client._endpoints import parse_endpoints

    try:
        targets = [Url.parse(str(each)) for each in parse_endpoints(",".join(args.positional), has_tls)]
    except ValueError as error:
        raise UsageError(str(error)) from None
    if has_tls and not any(each.is_tls for each in targets):
        raise UsageError(f"--cert-file needs an https:// endpoint, not {targets[0]}")
    return targets


def _load_tls(args: ParsedArgs) -> ProxyTls | None:
    """Loads the certificates. Returns None if there are none, so that TLS passes through."""
    server = (args["cert-file"], args["key-file"])
    client = (args["cert"], args["key"])
    if not any((*server, *client, args["cacert"])):
        return None
    if not all(server):
        raise UsageError(
            "to decrypt TLS, the link needs both --cert-file and --key-file",
            "Give a server certificate that your program trusts. Without TLS flags, only cut and delay work with TLS",
        )
    if any(client) and not all((*client, args["cacert"])):
        raise UsageError("a client certificate needs all of --cert, --key and --cacert")
    from raftkv.proxy.tls import ProxyTls
    from raftkv.rpc.tls.settings import TlsFilesError

    try:
        # A link that has a client certificate must not lend it to callers that have none.
        return ProxyTls(args["cacert"], server, client, is_mutual=any(client))
    except TlsFilesError as failure:
        raise StartError(failure.text, failure.hint) from failure


# --- output -----------------------------------------------------------------------------------------------------------


def _print_addresses(args: ParsedArgs, link: dict[str, Any]) -> None:
    _print(args, link, [f"control:   {link['control']}", f"endpoints: {','.join(link['endpoints'])}"])


def _print_faults(args: ParsedArgs, link: dict[str, Any]) -> None:
    members = zip(link["endpoints"], link["targets"], link["faults"], strict=True)
    lines = [
        f"{number}  {endpoint} -> {target}  {_describe(faults)}"
        for number, (endpoint, target, faults) in enumerate(members, 1)
    ]
    counts = link["counts"]
    lines.append(
        f"so far: {counted(counts['cut_connections'], 'connection')} cut, {counts['delayed_connections']} delayed, "
        f"{counted(counts['dropped_responses'], 'response')} dropped"
    )
    _print(args, link, lines)


def _describe(faults: dict[str, Any]) -> str:
    texts = {
        "cut": "cut",
        "delay_s": f"delayed by {faults['delay_s'] * 1000:g} ms each way",
        "drop_responses": "drops responses",
    }
    return ", ".join(text for name, text in texts.items() if faults[name]) or "no fault"


def _print(args: ParsedArgs, link: dict[str, Any], lines: Sequence[str]) -> None:
    text = json.dumps(link) if args["output"] == "json" else "\n".join(lines)
    write_stdout(f"{text}\n")
    sys.stdout.flush()  # the caller of `serve` waits for it
