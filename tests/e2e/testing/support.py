"""Helpers for the tests of links and of their guides."""

import http.client
import json
import shutil
import subprocess
import sys
import tempfile
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing, contextmanager
from pathlib import Path

from tests.e2e.other_clients.go_program import MODULE
from tests.support import go_build
from tests.support.patience import PATIENCE_S
from tests.support.processes import clean_environment
from tests.support.waiting import stays_true, wait_until


class ServedLink:
    def __init__(self, status, stderr_path):
        self.control = status["control"]
        self.endpoints = status["endpoints"]
        self.stderr = stderr_path.read_text

    def request(self, line, **options):
        """Sends a request such as "POST /cut". Returns the status code and the JSON."""
        with closing(http.client.HTTPConnection(self.control.removeprefix("http://"))) as connection:
            connection.request(*line.split(), **options)
            response = connection.getresponse()
            return response.status, json.load(response)

    def post(self, path):
        code, body = self.request(f"POST {path}")
        assert code == 200, body
        return body

    def status(self):
        return self.request("GET /status")[1]

    def drop_responses(self):
        self.post("/drop-responses")

    def heal(self):
        self.post("/heal")


@contextmanager
def served_link(*arguments, raftkv=(sys.executable, "-m", "raftkv")):
    """Yields a link on free ports, and checks that SIGTERM stops it cleanly."""
    command = [*raftkv, "link", "serve", "--address=127.0.0.1:0", "-o", "json", *arguments]
    with (
        tempfile.NamedTemporaryFile() as stderr,
        subprocess.Popen(command, stdout=subprocess.PIPE, stderr=stderr, env=clean_environment()) as process,
    ):
        stderr_path = Path(stderr.name)
        try:
            line = process.stdout.readline()
            assert line, stderr_path.read_text()
            yield ServedLink(json.loads(line), stderr_path)
        finally:
            process.terminate()
        assert process.wait() == 0
        assert [line for line in stderr_path.read_text().splitlines() if not line.startswith("raftkv: ")] == []


@contextmanager
def unanswered(link, direct, write):
    """Runs a write of the key `k` that must be applied without a response. Yields its future, after the heal."""
    link.drop_responses()
    with ThreadPoolExecutor() as pool:
        outcome = pool.submit(write)
        try:
            wait_until("the write is applied", lambda: direct.get("k") or outcome.done(), PATIENCE_S)
            stays_true("it gets no response", lambda: not outcome.done(), 0.2)
        finally:
            link.heal()
        yield outcome


def build_go_test(program, tmp_path_factory):
    """Builds the test `program` from the Go files in its directory, and returns its path."""
    # With the module of the Go client's tests, both share their downloads and compiled packages.
    for file in (MODULE, MODULE.with_suffix(".sum")):
        shutil.copy(file, program.parent)
    lock = tmp_path_factory.getbasetemp().parent / "go-client.lock"
    return go_build.build("the guide's Go example", program.parent, ".", program, lock, is_test=True)
