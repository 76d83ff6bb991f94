"""`raftkv statefulset serve`. `raftkv.tools.statefulset.start` does the work."""

from __future__ import annotations

import asyncio
import os
import sys
from typing import TYPE_CHECKING

from raftkv.cli.framework.failures import translating_storage_errors
from raftkv.config.loader import load
from raftkv.observability.logging import setup
from raftkv.system.reexec import inherited_descriptors, reexec
from raftkv.tools.statefulset.start import Pod, prepare, settings

if TYPE_CHECKING:
    from raftkv.cli.framework.session import Session


def serve(session: Session) -> None:
    inherited, pod = inherited_descriptors(), Pod.from_environment(os.environ)
    with translating_storage_errors("cannot start"):
        os.environ.update(settings(pod, os.environ))
        config = load((), os.environ)
        handlers = setup.setup(config.log)
        try:
            os.environ.update(asyncio.run(prepare(pod, config)))
        finally:
            setup.teardown(handlers)
    # A member that restarts itself for a repair repeats this command line.
    sys.orig_argv[1 - len(sys.argv) :] = ["serve"]
    reexec(inherited)
