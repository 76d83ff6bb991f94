"""The commands of docs/guide/link.md print what it shows, and its Go test finds the repeated write."""

import json
import re
import shlex
import subprocess

import pytest

from raftkv.testing import Cluster
from tests.e2e.testing.support import build_go_test, served_link
from tests.support.cli import run_cli
from tests.support.manual import blocks, examples, section

PAGE = "docs/guide/link.md"
COMMANDS = section(PAGE, "Break it") + section(PAGE, "Over HTTP")
GO_EXAMPLE = section(PAGE, "A test in Go")
PORTS = (2470, 2471, 2472, 2473, 2379, 22379, 32379)
"""On the page: the control port, the link's endpoints, and the members."""


@pytest.fixture(scope="module")
def link():
    with Cluster(3) as cluster, served_link(",".join(cluster.endpoints)) as link:
        yield link


def test_commands(link):
    urls = (link.control, *link.endpoints, *link.post("/reset")["targets"])
    ports = {str(shown): url.rpartition(":")[2] for shown, url in zip(PORTS, urls, strict=True)}
    session = re.sub(r"(?<=127\.0\.0\.1:)\d+", lambda port: ports[port[0]], COMMANDS)
    for example in examples(session):
        program, *words = shlex.split(example.command)
        if program == "curl":
            _, body = link.request(f"{words[-2]} {words[-1].removeprefix(link.control)}")
            assert body == json.loads(example.output)
        else:
            done = run_cli([*words, f"--address={link.control}"] if words[0] == "link" else words)
            assert example.shows((done.stdout + done.stderr).decode()), done


@pytest.fixture
def go_test(link, tmp_path, tmp_path_factory):
    def run(without):
        (diff,) = blocks("diff", GO_EXAMPLE)
        (test,) = blocks("go", GO_EXAMPLE)
        (tmp_path / "sell.go").write_text("\n".join(line[1:] for line in diff.splitlines() if line[:1] != without))
        (tmp_path / "sell_test.go").write_text(test)
        program = build_go_test(tmp_path / "shop", tmp_path_factory)
        variables = {"LINK": link.control, "MEMBER": link.post("/reset")["targets"][0]}
        return subprocess.run([program], env=variables, capture_output=True, text=True, check=False)

    return run


@pytest.mark.timeout(600)  # it may wait for another Go build, and compile with an empty cache
def test_the_go_test_fails_on_the_mistake(go_test):
    done = go_test(without="+")
    assert done.returncode == 1, done.stderr
    assert examples(GO_EXAMPLE)[-1].shows(done.stdout), done.stdout


@pytest.mark.timeout(600)  # it may wait for another Go build, and compile with an empty cache
def test_the_go_test_passes_with_the_fix(go_test):
    done = go_test(without="-")
    assert (done.returncode, done.stdout) == (0, "PASS\n"), done.stderr
