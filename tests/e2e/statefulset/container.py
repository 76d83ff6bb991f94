"""`raftkv` in a stand-in pod: its service account is elsewhere, and it waits less."""

import os
import sys
from pathlib import Path

from raftkv.__main__ import main

if sys.argv[1] == "statefulset":
    from raftkv.tools.statefulset import kubernetes, supervisor

    kubernetes.SERVICE_ACCOUNT = Path(os.environ["SERVICE_ACCOUNT"])
    supervisor.POLL_S, supervisor.RETRY_S, supervisor.API_PATIENCE_S = 0.5, 0.3, kubernetes.TIMEOUT_S + 1
sys.exit(main())
