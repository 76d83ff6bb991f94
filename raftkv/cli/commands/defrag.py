"""`defrag --data-dir`: defragments the store of a stopped member."""

from __future__ import annotations

import sys
from collections.abc import Sequence
from pathlib import Path

from raftkv.cli.arguments import Parser
from raftkv.cli.commands.snapshot import OFFLINE_IGNORED, explained
from raftkv.cli.framework.program import EXIT_OK, program_name
from raftkv.cli.output import gotext


def make_parser() -> Parser:
    """For etcdutl. Under the other names this is the verb `defrag`, which can also call running members."""
    parser = Parser(prog=f"{program_name()} defrag", description="Defragments the store of a stopped member.")
    parser.add_argument("--data-dir", type=Path, required=True, metavar="DIR", help="its data directory")
    parser.add_argument("--wal-dir", type=Path, metavar="DIR", help="its log directory, if not in --data-dir")
    parser.ignore(OFFLINE_IGNORED)
    return parser


def run(argv: Sequence[str]) -> int:
    arguments = make_parser().read(argv)
    if arguments is not None:
        defragment(arguments.data_dir, arguments.wal_dir)
    return EXIT_OK


def defragment(data_dir: Path, wal_dir: Path | None) -> None:
    """Raises StartError."""
    from raftkv.tools.snapshot.defragment import defragment_offline

    with explained(f"cannot defragment {data_dir}"):
        before_bytes, after_bytes = defragment_offline(data_dir, wal_dir)
    sys.stderr.write(f"Defragmented {data_dir}: from {gotext.size(before_bytes)} to {gotext.size(after_bytes)}.\n")
