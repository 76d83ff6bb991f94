"""Compiles the modules on the path of puts, ranges and transactions, if RAFTKV_COMPILED=1 is set
(docs/internals/contributing.md).

Without the variable the package is pure Python, and needs no compiler. Both contain all sources.
"""

from __future__ import annotations

import os
from concurrent.futures import ThreadPoolExecutor
from itertools import count
from pathlib import Path
from typing import Any

from setuptools import Extension
from setuptools.command.build_ext import build_ext

BUILD_REQUIRES = ["mypy>=2.5,<3", "lmdb>=3.0,<4"]
"""mypyc needs lmdb's stubs: it crashes on an alias of a type that it cannot resolve (storage/backend/handles.py)."""
GROUP = "raftkv_compiled"

# One group: calls between these modules are plain calls in C. Modules that do not benefit are left out, and so are
# those that use a function or class which the simulator replaces.
COMPILED = (
    "raftkv/api/admission.py",
    "raftkv/api/context.py",
    "raftkv/api/grpc/kv.py",
    "raftkv/api/grpc/lease.py",
    "raftkv/api/grpc/watch.py",
    "raftkv/api/grpc/watch_limits.py",
    "raftkv/api/grpc/writes.py",
    "raftkv/api/registry_counts.py",
    "raftkv/api/tracing/sampler.py",
    "raftkv/api/tracing/stages.py",
    "raftkv/api/txn_check.py",
    "raftkv/api/write_window.py",
    "raftkv/fair_queue.py",
    "raftkv/observability/histogram.py",
    "raftkv/observability/recent_latency.py",
    "raftkv/pb/responses.py",
    "raftkv/pb/splice.py",
    "raftkv/raft/*.py",
    "raftkv/raft/codec/*.py",
    "raftkv/rpc/codes.py",
    "raftkv/rpc/deadlines.py",
    "raftkv/rpc/grpc/*.py",
    "raftkv/rpc/http2/*.py",
    "raftkv/rpc/limits.py",
    "raftkv/rpc/listener.py",
    "raftkv/rpc/service.py",
    "raftkv/rpc/stats.py",
    "raftkv/rpc/tls/layer.py",
    "raftkv/scheduler.py",
    "raftkv/server/cluster/inbox.py",
    "raftkv/server/consensus/*.py",
    "raftkv/server/hooks.py",
    "raftkv/server/maintenance/list_budget.py",
    "raftkv/server/maintenance/quota.py",
    "raftkv/server/maintenance/disk_space.py",
    "raftkv/server/slow_requests.py",
    "raftkv/server/timeline/witness.py",
    "raftkv/server/transport/links.py",
    "raftkv/server/transport/protocol.py",
    "raftkv/state/apply/alarms.py",
    "raftkv/state/apply/applier.py",
    "raftkv/state/apply/batch.py",
    "raftkv/state/apply/compressed_request.py",
    "raftkv/state/apply/growth.py",
    "raftkv/state/apply/handlers.py",
    "raftkv/state/apply/quota.py",
    "raftkv/state/apply/read_only_txn.py",
    "raftkv/state/apply/responder.py",
    "raftkv/state/apply/response_size.py",
    "raftkv/state/apply/results.py",
    "raftkv/state/apply/state_hash.py",
    "raftkv/state/apply/txn.py",
    "raftkv/state/apply/versions.py",
    "raftkv/state/apply/work.py",
    "raftkv/state/lease/lessor.py",
    "raftkv/state/membership/members.py",
    "raftkv/state/mvcc/*.py",
    "raftkv/state/mvcc/watch/*.py",
    "raftkv/steps.py",
    "raftkv/storage/backend/backend.py",
    "raftkv/storage/backend/checked_table.py",
    "raftkv/storage/backend/checksums.py",
    "raftkv/storage/backend/table.py",
    "raftkv/storage/wal/files.py",
    "raftkv/storage/wal/records.py",
    "raftkv/storage/wal/synced_mark.py",
    "raftkv/storage/wal/wal.py",
    "raftkv/system/compiled.py",
)
PURE = (
    "__init__.py",
    "catchup.py",
    "children.py",
    "history_sizes.py",
    "times.py",
    "usage.py",
    "confchange.py",
    "timeout_errors.py",
)

OPT_LEVEL = "1"
"""The generated code mostly calls into the interpreter, so -O2 takes half as long again for a few percent of the rate.
-Og is faster still to build, but costs puts a tenth."""
UNITS = 32
"""Translation units for the generated files. Each parses a megabyte of headers, but few would leave cores idle."""
C_FLAGS = (
    "-Wno-misleading-indentation",  # this check is slow on long files
    # With these two, calls within the group and into the interpreter bypass the procedure linkage table.
    "-fvisibility=hidden",
    "-fno-plt",
)


class BuildExtensions(build_ext):
    """Compiles as many files at a time as there are cores."""

    def run(self) -> None:
        if self.editable_mode:
            raise SystemExit("RAFTKV_COMPILED=1 is for wheels: an editable install serves the sources")
        report("reading the sources")
        self.distribution.ext_modules = extensions()  # not earlier: pip asks for names and versions first
        self.initialize_options()
        self.finalize_options()
        self.parallel = len(os.sched_getaffinity(0)) if hasattr(os, "sched_getaffinity") else os.cpu_count()
        super().run()

    def build_extension(self, ext: Extension) -> None:
        if len(ext.sources) > 1:
            done = count(1)
            flags = [*ext.extra_compile_args, *C_FLAGS]

            def compiled(source: str) -> str:
                (object_file,) = self.compiler.compile(
                    [source], self.build_temp, include_dirs=ext.include_dirs, extra_postargs=flags
                )
                report(f"{next(done)} of {total} files compiled")
                return str(object_file)

            units = translation_units(ext.sources)
            total = len(units)
            with ThreadPoolExecutor(self.parallel) as threads:
                ext.extra_objects = list(threads.map(compiled, units))
            ext.sources = []
        super().build_extension(ext)


def translation_units(sources: list[str]) -> list[str]:
    """Writes UNITS files that include the generated ones. Returns them, largest first, and then mypyc's runtime."""
    generated = [each for each in sources if Path(each).name.startswith("__native")]
    generated.sort(key=os.path.getsize, reverse=True)
    units = []
    for number in range(UNITS):
        unit = Path(generated[0]).with_name(f"unit{number}.c")
        unit.write_text("".join(f'#include "{Path(each).name}"\n' for each in generated[number::UNITS]))
        units.append(str(unit))
    return units + [each for each in sources if each not in generated]


def report(progress: str) -> None:
    """Shows progress on the terminal that `compile.sh` names for an interactive build."""
    terminal = os.environ.get("RAFTKV_PROGRESS")
    if terminal:
        Path(terminal).write_text(f"\r\x1b[K{progress}\r")


def extensions() -> list[Extension]:
    from mypyc.build import mypycify

    sources = sorted({str(path) for pattern in COMPILED for path in Path().glob(pattern) if path.name not in PURE})
    # `make lint` checks the types. Here a missing stub is not an error.
    options = ["--config-file=", "--ignore-missing-imports"]
    return mypycify(
        [*options, *sources],
        group_name=GROUP,
        opt_level=os.environ.get("MYPYC_OPT_LEVEL") or OPT_LEVEL,
        debug_level="0",
        multi_file=True,
        target_dir="build/c",
    )


def settings() -> dict[str, Any]:
    """Arguments of `setup`."""
    if os.environ.get("RAFTKV_COMPILED") != "1":
        return {}
    return {
        "setup_requires": BUILD_REQUIRES,
        # A placeholder until the modules are compiled, so that the wheel gets a platform tag.
        "ext_modules": [Extension(f"{GROUP}__mypyc", [])],
        "cmdclass": {"build_ext": BuildExtensions},
    }
