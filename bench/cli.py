"""The command line. Exit codes: 0 measured, 1 a measurement failed, 2 usage error, 130 interrupted."""

from __future__ import annotations

import argparse
import sys
from collections.abc import Sequence

from bench.gomodule import BuildError
from bench.harness.errors import BenchError
from bench.reference import command as reference
from bench.scenarios import interfaces, large, overload
from bench.scenarios.registry import command as registry


def build_parser() -> argparse.ArgumentParser:
    parser = argparse.ArgumentParser(prog="python -m bench", description="Benchmarks raftkv against etcd.")
    commands = parser.add_subparsers(title="commands", metavar="COMMAND", required=True)
    for module in (reference, large, overload, interfaces, registry):
        module.add_commands(commands)
    return parser


def main(argv: Sequence[str] | None = None) -> int:
    words = list(sys.argv[1:] if argv is None else argv)
    if not words or words[0].startswith("-"):
        words.insert(0, "reference")
    arguments = build_parser().parse_args(words, argparse.Namespace(words=words))
    try:
        code: int = arguments.run(arguments)
    except BuildError as error:
        print(f"bench: cannot build the load generators: {error}", file=sys.stderr)
        return 1
    except (BenchError, OSError) as error:
        print(f"bench: {error}", file=sys.stderr)
        return 1
    except KeyboardInterrupt:
        return 130
    return code
