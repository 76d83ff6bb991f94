"""The operator of a cluster in which no member serves any more.

For raftkv that means running the command that a member has printed, and following its advice. etcd prints none, so its
manual is followed: `etcdutl snapshot restore --skip-hash-check` of a member's database file.
"""

from __future__ import annotations

import asyncio
import base64
import json
import re
import shlex
import shutil
import subprocess
import sys
from collections.abc import Mapping, Sequence
from pathlib import Path
from typing import Final

from chaos.campaign.losses import Reported
from chaos.campaign.model import SETUP_TIMEOUT_S
from chaos.campaign.testbed import Testbed
from chaos.faults import disk
from chaos.harness.admin import GaveUpError
from chaos.harness.member import Member
from chaos.harness.programs import environment

_COMMAND: Final = re.compile(r"`raftkv (salvage [^`]+)`")


def printed_command(member: Member) -> list[str]:
    """The arguments of the salvage command with which the member last exited, if any."""
    commands = _COMMAND.findall(member.process.log_path.read_text(errors="replace"))
    return shlex.split(commands[-1]) if commands else []


async def salvage(testbed: Testbed) -> Reported:
    """Gives the stopped members new data directories. Raises GaveUpError."""
    members = testbed.members
    arguments = next(filter(None, map(printed_command, members)), None)
    if arguments is None:
        raise GaveUpError("no member has printed a command")
    others = [str(member.directory) for member in members if str(member.directory) not in arguments]
    images = [disk.read_image(member.directory) for member in members]
    command = [sys.executable, "-m", "raftkv", *arguments[:2], *others, *arguments[2:], "-o", "json"]
    flag = "--data-dir" if len(members) == 1 else "--snapshot"
    words = [word for argument in arguments for word in argument.split("=", 1)]
    output = testbed.scratch / words[words.index(flag) + 1]
    report = json.loads(await _run(testbed, command))
    if any("--disable-auth" in problem for problem in report["problems"]):
        output.rename(testbed.scratch / "without-root")
        report = json.loads(await _run(testbed, [*command, "--disable-auth"]))
    if images != [disk.read_image(member.directory) for member in members]:
        raise GaveUpError("salvage has changed its input")
    result = output.rename(testbed.scratch / "salvaged")
    _move_aside(testbed)
    if len(members) == 1:
        result.rename(members[0].directory)
    else:
        await restore(testbed, result)
    lost_keys = frozenset(map(base64.b64decode, report["lost_keys"]))
    return Reported(lost_keys, report["lost_entries"], report["problems"])


def etcd_databases(testbed: Testbed, damages: Mapping[str, disk.Damage]) -> list[Path]:
    """Moves the data directories aside. Returns their databases, the intact ones first, as if the operator knew."""
    _move_aside(testbed)
    hit = {name for name, damage in damages.items() if damage.part is disk.Part.DATABASE}
    names = sorted((member.name for member in testbed.members), key=hit.__contains__)
    return [testbed.scratch / name / "member" / "snap" / "db" for name in names]


async def restore(testbed: Testbed, snapshot: Path, *flags: str) -> None:
    """Raises GaveUpError."""
    for member, config in zip(testbed.members, testbed.configs, strict=True):
        member.delete_data()
        new = config._replace(token="restored")
        await _run(testbed, [*testbed.program.restore, str(snapshot), *new.restore_flags(), *flags])


def _move_aside(testbed: Testbed) -> None:
    for member in testbed.members:
        shutil.move(member.directory, testbed.scratch)


async def _run(testbed: Testbed, command: Sequence[str]) -> str:
    try:
        done = await asyncio.to_thread(
            subprocess.run,
            testbed.limited(command),
            capture_output=True,
            text=True,
            errors="replace",
            timeout=SETUP_TIMEOUT_S,
            cwd=testbed.scratch,
            env=environment(),
        )
    except subprocess.TimeoutExpired as error:
        raise GaveUpError(str(error)) from error
    with testbed.operator_log.open("a") as log:
        log.write(f"$ {shlex.join(command)}\n{done.stdout}{done.stderr}")
    if done.returncode:
        raise GaveUpError(f"the recovery command exited with {done.returncode}: {done.stderr[-300:]}")
    return str(done.stdout)
