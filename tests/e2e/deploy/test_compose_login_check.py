"""deploy/in_image/login.py, run as cluster.sh runs it, but beside a member that is in no container."""

import os
import subprocess
import sys
from pathlib import Path

from deploy.in_image import login
from tests.support.patience import PATIENCE_S
from tests.support.processes import RAFTKV, Server, clean_environment, free_port

ASKED = "\fthe shell\nRAFTKV_ROOT_PASSWORD=a\n"
PATH = f"{Path(sys.executable).parent}:{os.environ['PATH']}"


def check(endpoint, places=ASKED, patience_s=PATIENCE_S):
    command = (sys.executable, "-Ic", Path(login.__file__).read_text(), str(patience_s), "raftkv", endpoint)
    own = {"PATH": PATH, "RAFTKV_MEMBER_URL": "http://{name}", "ETCDCTL_USER": "root:old", "ETCDCTL_WRITE_OUT": "json"}
    done = subprocess.run(command, input=places, env=clean_environment() | own, capture_output=True, text=True)
    return done.returncode, done.stderr


def test_an_open_cluster_fails_until_the_advice_is_followed(tmp_path):
    server = Server(RAFTKV, tmp_path)
    server.start()
    try:
        assert check(server.endpoint, "\fthe shell\n") == (0, "")
        code, said = check(server.endpoint)
        assert code == login.OPEN
        assert said.startswith("cluster: RAFTKV_ROOT_PASSWORD is set in the shell, but ")
        environment = clean_environment() | {"PATH": PATH, "ETCDCTL_ENDPOINTS": server.endpoint}
        for line in said.splitlines():
            if line.startswith("  raftkv etcdctl "):
                command = line.replace(" etcdctl", "").replace("add root", "add root --interactive=false").split()
                subprocess.run(command, input=b"secret\n", env=environment, check=True)
        assert check(server.endpoint) == (0, "")
    finally:
        server.stop()


def test_no_response_is_no_success():
    code, said = check(f"127.0.0.1:{free_port()}", patience_s=0)
    assert code == login.UNKNOWN
    assert "no member says whether a login is required" in said
