"""Checks in a member's container that a root password, if one was asked for, is in force.

    login.py SECONDS SCRIPT MEMBER...

Reads the places where a user may have asked: each is a form feed, its name, a newline and its text. The first is the
shell's environment. Tries for SECONDS to get a response from the members. SCRIPT is how the user calls cluster.sh.
"""

from __future__ import annotations

import os
import re
import subprocess
import sys
import time
from collections.abc import Sequence
from typing import Final

OPEN: Final = 3
UNKNOWN: Final = 4
"""Exit codes."""

VARIABLE: Final = r"(RAFTKV|ETCD)_(INITIAL_)?ROOT_PASSWORD(_FILE)?"
"""As in raftkv/config/root_password.py."""
_NAME: Final = rf"(?<![\w.])(?<!\$\{{)(?P<name>{VARIABLE}|--initial-root-password-file)"
_ASSIGNMENT: Final = re.compile(_NAME + r"""["']?[ \t]*[=:][ \t]*["']?(?P<value>[^\s"']*)""")
"""In an environment, a file of variables, or YAML."""
_NO_VALUE: Final = re.compile(r"(null|~|\$\{\w+:?-\})?[,}\]]*")
"""Nothing, or only an optional variable. If that has a value, the members have it too."""
_CLIENT_TLS: Final = ("ETCDCTL_CACERT", "ETCDCTL_CERT", "ETCDCTL_KEY", "ETCDCTL_INSECURE_SKIP_TLS_VERIFY")
_RETRY_S: Final = 0.5

_OPEN_TEXT: Final = """\
{request}, but the cluster is running and requires NO login.
A password applies only to a new cluster, with an image of 0.6.0 or later, and only from RAFTKV_ROOT_PASSWORD_FILE.
To keep the data and require a login, enter the password of that file (if root exists, with `user passwd root`):
  {script} etcdctl user add root
  {script} etcdctl user grant-role root root
  {script} etcdctl auth enable
  {script} up
To DELETE the data and its backup, put RAFTKV_ROOT_PASSWORD_FILE=/A/FILE into deploy/.env, and start again after:
  {script} down -v
To stay without a login, remove the setting, and run:
  RAFTKV_ROOT_PASSWORD_FILE= {script} up"""


def assignments(text: str) -> dict[str, bool]:
    """Each setting for the password, and whether it ends up with a value."""
    text = re.sub(r"[\0\ufeff\ufffd]", "", text)  # from a byte order mark, and from the UTF-16 that PowerShell writes
    text = re.sub(r"(^|\s)#.*", "", text)
    return {each["name"]: not _NO_VALUE.fullmatch(each["value"]) for each in _ASSIGNMENT.finditer(text)}


def request_for_a_password(places: str) -> str:
    """Says which setting asks for one; empty if none does. As in Compose, the shell overrides the files."""
    parts = (each.partition("\n") for each in places.split("\f")[1:])
    settings = [(place, assignments(text)) for place, _, text in parts]
    shell = settings[0][1]
    for place, assigned in settings:
        for name, has_value in assigned.items():
            # Another service may have Bitnami's image. What the members get is also in their containers.
            is_foreign = place.endswith((".yaml", ".yml")) and name.startswith("ETCD_ROOT_")
            if shell.get(name, has_value) and not is_foreign:
                return f"{name} is set in {place}"
    return ""


def ask_anonymously(endpoints: Sequence[str]) -> subprocess.CompletedProcess[str]:
    """Asks whether a login is required. A get could not tell: the certificate that TLS demands may name a user."""
    environment = {name: value for name, value in os.environ.items() if name in _CLIENT_TLS or "ETCDCTL" not in name}
    command = ("raftkv", "auth", "status", f"--endpoints={','.join(endpoints)}", "--command-timeout=2s")
    return subprocess.run(command, env=environment, stdin=subprocess.DEVNULL, capture_output=True, text=True)


def check(places: str, patience_s: float, script: str, endpoints: Sequence[str]) -> tuple[int, str]:
    """Returns the exit code, and what to tell the user."""
    request = request_for_a_password(places)
    if not request:
        return 0, ""
    give_up_s = time.monotonic() + patience_s
    while True:
        response = ask_anonymously(endpoints)
        if "Authentication Status: false" in response.stdout:
            return OPEN, _OPEN_TEXT.format(request=request, script=script)
        if "Authentication Status: true" in response.stdout:
            return 0, ""
        if time.monotonic() >= give_up_s:
            reason = response.stderr.partition("\n")[0]
            return (
                UNKNOWN,
                f"{request}, but no member says whether a login is required ({reason}). See: {script} status",
            )
        time.sleep(_RETRY_S)


if __name__ == "__main__":
    seconds, own_script, *members = sys.argv[1:]
    url = os.environ.get("RAFTKV_MEMBER_URL", "{name}:2379")
    given = sys.stdin.buffer.read().decode(errors="replace")
    code, message = check(given, float(seconds), own_script, [url.replace("{name}", each) for each in members])
    if message:
        print(f"cluster: {message}", file=sys.stderr)
    sys.exit(code)
