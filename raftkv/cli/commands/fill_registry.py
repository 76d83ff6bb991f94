"""`raftkv fill-registry`: stores a few real Kubernetes objects, for somebody who has no control plane."""

from __future__ import annotations

import base64
import tomllib
from pathlib import Path
from typing import TYPE_CHECKING, Final

from raftkv.cli.framework.failures import CommandError
from raftkv.cli.output.stream import Format
from raftkv.client import Key, Op

if TYPE_CHECKING:
    from raftkv.cli.framework.session import Session

PREFIX: Final = "/registry/"


def fill(session: Session) -> None:
    session.no_arguments()
    objects = tomllib.loads(Path(__file__).with_name("example_objects.toml").read_text("utf-8"))
    puts = [Op.put(key, base64.b64decode(value)) for key, value in objects.items()]
    # One transaction, so that nothing is added to the objects of an API server that starts meanwhile.
    result = session.client.txn().when(Key(prefix=PREFIX).missing()).then(*puts).commit()
    if not result.succeeded:
        raise CommandError(
            f"this store already has keys under {PREFIX}, which may be those of a Kubernetes cluster",
            f"Nothing was written. Look at them with `raftkv ls {PREFIX}`, or use another store",
        )
    if session.out.form is Format.NATIVE_JSON:
        session.out.json({"revision": result.header.revision, "keys": list(objects)})
    else:
        session.out.line(f"{len(objects)} objects stored under {PREFIX}")
