"""`raftkv statefulset resize`. `raftkv.tools.statefulset` does the work."""

from __future__ import annotations

import os
from collections.abc import Sequence
from functools import cache, partial
from typing import TYPE_CHECKING

from raftkv.cli.framework.connection import connect, endpoints_of, login_with_file, with_environment
from raftkv.cli.framework.failures import failing_on_closed_output
from raftkv.cli.framework.signals import Stopped, stoppable
from raftkv.errors import StartError, UsageError
from raftkv.tools.statefulset.extra_variables import check_extra_variables, check_next_settings
from raftkv.tools.statefulset.hook import Hooks, Wanted
from raftkv.tools.statefulset.kubernetes import Kubernetes
from raftkv.tools.statefulset.pods import MAX_SIZE, Pods
from raftkv.tools.statefulset.view import look

if TYPE_CHECKING:
    from raftkv.cli.framework.flags import ParsedArgs
    from raftkv.cli.framework.session import Session
    from raftkv.client import Client
    from raftkv.tools.statefulset.plan import View

_RESUME = "Run the same command again"
_HOOK_FLAGS = ("release-hash", "template-hash", "claim-hash", "restored-from")


def resize(session: Session) -> None:
    args = with_environment(session.args, os.environ)
    size, pods, endpoints = _size(args), Pods.from_environment(os.environ), endpoints_of(args)
    login = cache(partial(login_with_file, args))  # not yet: the hook may start before its Secrets exist

    def client_of(members: Sequence[str]) -> Client:
        return connect(args, members, login(), waits=False)

    wanted = Wanted(size, args["release-hash"], args["template-hash"], args["claim-hash"], args["restored-from"])
    try:
        with stoppable(), failing_on_closed_output(_RESUME):
            if args["hook"]:
                check_next_settings(os.environ)
                check_extra_variables(os.environ, has_password=bool(args["user"]), has_tls=bool(args["cacert"]))
            else:
                client_of(endpoints).close()  # an unusable file is reported at once
            view_now = partial(look, pods, endpoints, client_of)
            hooks = Hooks(pods, wanted, Kubernetes(pods, os.environ), view_now, session.notify)
            if args["hook"]:
                (hooks.before if args["hook"] == "before" else hooks.after)(args["wait"])
            else:
                _report(session, hooks.check_scaling(args["wait"]), size, args["output"])
    except Stopped:
        raise StartError("interrupted", _RESUME) from None


def _report(session: Session, view: View, size: int, output: str) -> None:
    scale = f"kubectl scale statefulset/{view.pods.statefulset} --replicas={size}"
    session.notify(f"Now scale the StatefulSet, and the members follow: {scale}")
    if output == "json":
        joining, leaving = ([*map(view.pods.name, each)] for each in (view.missing(size), view.surplus(size)))
        session.out.json({"size": size, "joining": joining, "leaving": leaving})


def _size(args: ParsedArgs) -> int:
    """Raises UsageError."""
    (text,) = args.positional
    if text not in map(str, range(1, MAX_SIZE + 1)):
        raise UsageError(f"SIZE is {text!r}, but must be a number from 1 to {MAX_SIZE}")
    for name in _HOOK_FLAGS:
        if args[name] and not args["hook"]:
            raise UsageError(f"--{name} needs --hook")
    return int(text)
