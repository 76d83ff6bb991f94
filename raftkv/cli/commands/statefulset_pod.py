"""`raftkv statefulset serve`. `raftkv.tools.statefulset` does the work."""

from __future__ import annotations

import asyncio
import logging
import os
import sys
from dataclasses import replace
from typing import TYPE_CHECKING

from raftkv.cli.framework.failures import translating_storage_errors
from raftkv.config.loader import load
from raftkv.errors import StartError
from raftkv.observability.logging import setup
from raftkv.tools.statefulset.kubernetes import Kubernetes
from raftkv.tools.statefulset.start import Pod, prepare, settings
from raftkv.tools.statefulset.supervisor import Supervisor

if TYPE_CHECKING:
    from raftkv.cli.framework.session import Session

_log = logging.getLogger(__name__)


def serve(session: Session) -> int:
    pod = Pod.from_environment(os.environ)
    with translating_storage_errors("cannot start"):
        environ = os.environ | settings(pod, os.environ)
        config = load((), environ)
        handlers = setup.setup(replace(config.log, outputs=("stderr",), rotation=None))  # any file is the member's
        try:
            kubernetes = _kubernetes(pod)
            environ |= asyncio.run(prepare(pod, config, kubernetes))
            command = [sys.executable, *sys.orig_argv[1 : 1 - len(sys.argv)], "serve"]
            return Supervisor(pod, config, kubernetes, command, environ).run()
        finally:
            setup.teardown(handlers)


def _kubernetes(pod: Pod) -> Kubernetes | None:
    try:
        return Kubernetes(pod.pods, os.environ)
    except StartError as failure:
        _log.warning("running without the Kubernetes API", extra={"kv": {"reason": str(failure)}})
        return None
