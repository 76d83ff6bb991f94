"""The commands of cli.md, gateway.md and "Look into /registry/" in docs/guide and the README print what they show."""

import re
import shutil
import subprocess

import pytest

from raftkv.testing import Server
from tests.support.cli import raftkv_script
from tests.support.manual import examples, section
from tests.support.processes import clean_environment
from tests.support.terminal import on_terminal

KUBEADM_FILES = {"ca": "etcd/ca.crt", "cert": "apiserver-etcd-client.crt", "key": "apiserver-etcd-client.key"}
DATE_AND_TIME = r"\d{4}-\d\d-\d\d \d\d:\d\d:\d\d [+-]\d\d:\d\d"
ERASE_LINE = "\x1b[2K"


@pytest.fixture
def environ(tmp_path):
    """The variables of a shell that finds `raftkv`."""
    raftkv_script(tmp_path)
    variables = clean_environment()
    return variables | {"PATH": f"{tmp_path}:{variables['PATH']}", "no_proxy": "*"}


def test_command_line(environ):
    page = "docs/guide/cli.md"
    # That cluster takes the default ports. test_local_life.py tests its commands.
    text = section(page).replace(section(page, "A local cluster"), "")
    with Server() as server:
        environ["ETCDCTL_ENDPOINTS"] = server.endpoint
        for example in examples(text.replace("127.0.0.1:2379", server.endpoint)):
            argv = ("bash", "-c", example.command)
            printed = subprocess.check_output(argv, stderr=subprocess.STDOUT, text=True, env=environ)
            assert example.shows(printed, DATE_AND_TIME), printed
            # Scripts parse this output, so its spacing counts too.
            if "..." not in example.output and not re.search(DATE_AND_TIME, example.output):
                assert printed == example.output


@pytest.mark.skipif(shutil.which("curl") is None, reason="curl is not installed")
def test_gateway(environ):
    with Server() as server:
        for example in examples(section("docs/guide/gateway.md").replace("localhost:2379", server.endpoint)):
            argv = ("bash", "-c", f"exec {example.command}")
            with subprocess.Popen(argv, stdout=subprocess.PIPE, text=True, env=environ) as curl:
                printed = curl.stdout.readline()
                curl.terminate()  # a watch never ends
            assert example.shows(printed, r'"time":"\d+"'), printed


def test_look_into_registry(environ, tmp_path):
    with Server(tls="mutual") as server:
        (tmp_path / "etcd").mkdir()
        for option, name in KUBEADM_FILES.items():
            shutil.copy(server.client_options[option], tmp_path / name)
        text = section("docs/guide/kubernetes.md", "Look into /registry/")
        text = text.replace("127.0.0.1:2379", server.endpoint).replace("/etc/kubernetes/pki", str(tmp_path))

        export, *steps = examples(text)
        for example in steps:
            check_on_terminal(example._replace(command=f"{export.command}\n{example.command}"), environ)


@pytest.mark.skipif(shutil.which("curl") is None, reason="curl is not installed")
def test_registry_in_the_readme(environ):
    with Server() as server:
        environ["ETCDCTL_ENDPOINTS"] = server.endpoint
        for example in examples(
            section("README.md", "Look into /registry/").replace("127.0.0.1:2379", server.endpoint)
        ):
            check_on_terminal(example, environ)


def check_on_terminal(example, environ):
    seen = on_terminal(("bash", "-c", example.command), environ=environ)
    assert seen.code == 0, seen.plain
    after_spinner = seen._replace(text=seen.text.rpartition(ERASE_LINE)[2])
    assert example.shows(after_spinner.plain), seen.plain
