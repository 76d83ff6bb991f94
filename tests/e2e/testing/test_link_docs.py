"""The commands of docs/guide/link.md print what it shows, and its Go test finds the repeated write."""

import json
import re
import shlex
import shutil
import subprocess
from pathlib import Path

import pytest

from raftkv.testing import Cluster
from tests.e2e.other_clients.go_program import MODULE
from tests.e2e.testing.support import blocks, served_link
from tests.support import go_build
from tests.support.cli import run_cli

PAGE = (Path(__file__).parents[3] / "docs" / "guide" / "link.md").read_text()
_, COMMANDS, REQUESTS, GO_OUTPUT, _ = blocks("console", PAGE)
PORTS = (2470, 2471, 2472, 2473, 2379, 22379, 32379)
"""On the page: the control port, the link's endpoints, and the members."""


@pytest.fixture(scope="module")
def link():
    with Cluster(3) as cluster, served_link(",".join(cluster.endpoints)) as link:
        yield link


def test_commands(link):
    urls = (link.control, *link.endpoints, *link.post("/reset")["targets"])
    ports = {str(shown): url.rpartition(":")[2] for shown, url in zip(PORTS, urls, strict=True)}
    session = re.sub(r"(?<=127\.0\.0\.1:)\d+", lambda port: ports[port[0]], COMMANDS + REQUESTS)
    for example in re.split(r"^\$ ", session, flags=re.MULTILINE)[1:]:
        command, _, shown = example.partition("\n")
        program, *words = shlex.split(command)
        if program == "curl":
            assert link.request(f"{words[-2]} {words[-1].removeprefix(link.control)}")[1] == json.loads(shown)
        else:
            done = run_cli([*words, f"--address={link.control}"] if words[0] == "link" else words)
            assert (done.stdout + done.stderr).decode() == shown


@pytest.fixture
def go_test(link, tmp_path, tmp_path_factory):
    def run(without):
        (diff,) = blocks("diff", PAGE)
        (test,) = blocks("go", PAGE)
        (tmp_path / "sell.go").write_text("\n".join(line[1:] for line in diff.splitlines() if line[:1] != without))
        (tmp_path / "sell_test.go").write_text(test)
        # With the module of the Go client's tests, both share their downloads and compiled packages.
        for file in (MODULE, MODULE.with_suffix(".sum")):
            shutil.copy(file, tmp_path)
        lock = tmp_path_factory.getbasetemp().parent / "go-client.lock"
        program = go_build.build("the guide's Go test", tmp_path, ".", tmp_path / "shop", lock, is_test=True)
        return subprocess.run([program], env={"LINK": link.control}, capture_output=True, text=True, check=False)

    return run


@pytest.mark.timeout(600)  # it may wait for another Go build, and compile with an empty cache
def test_the_go_test_fails_on_the_mistake(go_test):
    done = go_test(without="+")
    assert done.returncode == 1, done.stderr
    assert done.stdout.endswith(GO_OUTPUT.partition("...\n")[2])


@pytest.mark.timeout(600)  # it may wait for another Go build, and compile with an empty cache
def test_the_go_test_passes_with_the_fix(go_test):
    done = go_test(without="-")
    assert (done.returncode, done.stdout) == (0, "PASS\n"), done.stderr
