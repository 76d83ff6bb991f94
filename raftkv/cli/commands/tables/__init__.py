"""All verbs: names, arguments, flags and help. It loads neither the client nor messages, so that help is fast."""

from __future__ import annotations

from collections.abc import Mapping
from typing import Final

from raftkv.cli.commands.tables import cluster, keys, users
from raftkv.cli.framework.command import Group, Verb

KV: Final = keys.KV

SECTIONS: Final[Mapping[str, tuple[Verb | Group, ...]]] = {
    "Keys": keys.COMMANDS,
    "Clusters": cluster.COMMANDS,
    "Users": users.COMMANDS,
}
"""As the overview shows them."""

VERBS: Final[Mapping[str, Verb | Group]] = {
    command.name: command for commands in SECTIONS.values() for command in commands
}
