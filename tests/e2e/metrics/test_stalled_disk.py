"""A real member that is idle notices that its disk is stalled, and reports it to probes, Prometheus and operators."""

import subprocess
import sys
from pathlib import Path

from tests.e2e.metrics.scrape_support import get, scrape
from tests.support.processes import Program, Server
from tests.support.waiting import wait_until

_SERVE = """
import os, runpy, sys, time, types
from raftkv.server.maintenance import disk_probe, disk_stall

marker = sys.argv.pop(1)

def fdatasync(_descriptor):
    while os.path.exists(marker):
        time.sleep(0.01)

disk_probe.os = types.SimpleNamespace(pwrite=os.pwrite, fdatasync=fdatasync)
disk_probe.INTERVAL_S = 0.05
disk_stall.REQUEST_TIMEOUTS = 0.1
runpy.run_module("raftkv", run_name="__main__")
"""
"""Runs a member with a short limit, whose test writes hang while a file exists."""


def test_idle_member_reports_a_stall_and_recovers(tmp_path: Path) -> None:
    marker = tmp_path / "stalled"
    member = Server(Program("raftkv", (sys.executable, "-c", _SERVE, str(marker), "serve")), tmp_path)
    try:
        port = member.start().client_port
        marker.touch()
        wait_until("/livez fails", lambda: "stalled: a test write to the data directory" in get(port, "/livez")[2])
        assert [get(port, path)[0] for path in ("/livez", "/readyz", "/health")] == [503] * 3
        assert scrape(port).value("raftkv_disk_stalled") == 1
        command = [sys.executable, "-m", "raftkv", "status", f"--endpoints={member.endpoint}", "--command-timeout=60s"]
        status = subprocess.run(command, capture_output=True, text=True, check=False)
        assert (status.returncode, "is stalled" in status.stdout) == (7, True), status
        marker.unlink()
        wait_until("/readyz passes", lambda: get(port, "/readyz")[0] == 200)
        wait_until("the metric is 0", lambda: scrape(port).value("raftkv_disk_stalled") == 0)
        member.wait_logged("disk responds again")
    finally:
        member.stop()
