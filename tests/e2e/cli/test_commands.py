"""Dispatch, `version` and `serve`, run in this process."""

import errno
import json
import os
import platform
import resource
import subprocess
import sys
from pathlib import Path

import pytest

from raftkv.cli.commands import serve
from raftkv.cli.main import run
from raftkv.config.model import Config
from raftkv.errors import StartError
from raftkv.system.compiled import IS_COMPILED

Capture = pytest.CaptureFixture[str]


@pytest.fixture(autouse=True)
def _no_settings_from_outside(monkeypatch: pytest.MonkeyPatch) -> None:
    for variable in [name for name in os.environ if name.startswith("ETCD_")]:
        monkeypatch.delenv(variable)


def test_version_text(capsys: Capture) -> None:
    """F-06."""
    for argv in (["version"], ["--version"], ["serve", "--version"]):
        assert run(argv) == 0
        lines = capsys.readouterr().out.splitlines()
        assert lines[0] == "etcd Version: 3.7.4"
        assert [line.partition(":")[0] for line in lines[1:]] == [
            "raftkv Version",
            "Python Version",
            "OS/Arch",
            "Compiled",
        ]


@pytest.mark.parametrize("argv", [["-o", "json"], ["-ojson"], ["--output=json"]])
def test_version_json(argv: list[str], capsys: Capture) -> None:
    assert run(["version", *argv]) == 0
    versions = json.loads(capsys.readouterr().out)
    assert versions["etcd"] == "3.7.4"
    assert versions["python"] == platform.python_version()
    assert versions["compiled"] is IS_COMPILED


@pytest.mark.parametrize(
    "argv",
    [
        ["--endpoints", "127.0.0.1:2379", "version"],
        ["--insecure-skip-tls-verify", "version"],
        ["version", "--debug", "true"],
        ["version", "--endpoints=127.0.0.1:2379", "--cacert=ca.pem", "--debug", "-w", "json"],
    ],
)
def test_version_with_flags_for_a_server(argv: list[str], capsys: Capture) -> None:
    """Scripts pass these to every etcdctl command."""
    assert run(argv) == 0
    assert capsys.readouterr().out.startswith("etcd Version: ")


def test_package_metadata_has_the_same_version() -> None:
    from importlib.metadata import version

    from raftkv.version import RAFTKV_VERSION

    assert version("raftkv") == RAFTKV_VERSION, "run: make setup"


def test_no_command_is_a_usage_error(capsys: Capture) -> None:
    assert run([]) == 2
    captured = capsys.readouterr()
    assert captured.out == ""
    assert "Run members:" in captured.err


def test_main_does_not_import_terminal_libraries() -> None:
    """A server does not need them."""
    program = "import sys, raftkv.cli.main; print([name for name in sys.modules if name.startswith(('rich', 'http'))])"
    done = subprocess.run([sys.executable, "-c", program], capture_output=True, text=True, check=True)
    assert done.stdout == "[]\n"


@pytest.mark.parametrize(
    ("argv", "message"),
    [
        (["serv"], "raftkv: unknown command 'serv'\n        Did you mean serve?\n"),
        (["help", "x"], "raftkv: unknown command 'x'\n"),
        (["--name=x"], "raftkv: unknown flag --name=x, or no command follows it\n        To start a member, run: "),
        (["--name=x", "serve"], "raftkv: unknown flag --name=x, or no command follows it\n"),
        (["version", "x"], "raftkv: unexpected argument 'x'\n"),
        (["completion", "csh"], "raftkv: unknown shell 'csh'\n"),
        (["help", "cluster", "x"], "raftkv: unknown command 'x' for `raftkv cluster`\n"),
        (["version", "-o", "xml"], "raftkv: --output: 'xml' is not one of text, json"),
        (["serve", "--nmae=x"], "raftkv: unknown flag --nmae\n        Did you mean --name?\nSee `raftkv serve --help`"),
    ],
)
def test_usage_errors(argv: list[str], message: str, capsys: Capture) -> None:
    """F-02."""
    assert run(argv) == 2
    captured = capsys.readouterr()
    assert captured.err.startswith(message)
    assert captured.out == ""


def test_serve_passes_the_configuration_to_the_node(monkeypatch: pytest.MonkeyPatch, capsys: Capture) -> None:
    seen: list[Config] = []

    def node(config: Config) -> int:
        seen.append(config)
        return 7

    monkeypatch.setattr(serve, "_load_node", lambda: node)
    assert run(["serve", "--name=n1", "--data-dir=/nonexistent", "--max-wals=1", "--log-format=json"]) == 7
    assert seen[0].name == "n1"
    lines = [json.loads(line) for line in capsys.readouterr().err.splitlines()]
    assert [line["msg"] for line in lines] == [
        "starting raftkv",
        "configured settings",
        "settings are accepted but have no effect",
    ]
    assert lines[2]["max-wals"]


@pytest.mark.parametrize(
    ("error", "code", "message"),
    [
        (StartError("port taken", "Free it."), 1, "raftkv: port taken\n        Free it.\n"),
        (StartError("port taken"), 1, "raftkv: port taken\n"),
        (KeyboardInterrupt(), 130, "raftkv: interrupted\n"),
        (
            OSError(errno.EMFILE, "Too many open files"),
            1,
            (
                "raftkv: operating system error: [Errno 24] Too many open files\n"
                "        Raise `ulimit -n` for this process. The data is not corrupt\n"
            ),
        ),
    ],
)
def test_startup_errors_have_a_message_and_an_exit_code(
    error: BaseException, code: int, message: str, monkeypatch: pytest.MonkeyPatch, capsys: Capture
) -> None:
    """F-07."""

    def node(config: Config) -> int:
        raise error

    monkeypatch.setattr(serve, "_load_node", lambda: node)
    assert run(["serve", "--name=n1", "--data-dir=/nonexistent", "--log-level=error"]) == code
    assert capsys.readouterr().err == message


@pytest.mark.parametrize("error", [StartError("port taken", "Free it."), RuntimeError("port taken. Free it.")])
def test_startup_error_is_written_to_the_log_file(
    error: Exception, monkeypatch: pytest.MonkeyPatch, tmp_path: Path
) -> None:
    """A service's stderr may be discarded."""

    def node(config: Config) -> int:
        raise error

    monkeypatch.setattr(serve, "_load_node", lambda: node)
    log = tmp_path / "log"
    with pytest.raises(type(error)):
        serve.run(["--data-dir=/nonexistent", f"--log-outputs={log}", "--log-format=json"])
    last = json.loads(log.read_text().splitlines()[-1])
    assert (last["level"], last["reason"]) == ("fatal", "port taken. Free it.")


def test_serve_raises_the_open_file_limit(monkeypatch: pytest.MonkeyPatch) -> None:
    """Otherwise a few hundred clients leave no descriptor for the next WAL segment."""
    limits = resource.getrlimit(resource.RLIMIT_NOFILE)
    seen = []

    def node(config: Config) -> int:
        seen.append(resource.getrlimit(resource.RLIMIT_NOFILE))
        return 0

    monkeypatch.setattr(serve, "_load_node", lambda: node)
    try:
        resource.setrlimit(resource.RLIMIT_NOFILE, (256, limits[1]))
        assert run(["serve", "--data-dir=/nonexistent", "--log-level=error"]) == 0
    finally:
        resource.setrlimit(resource.RLIMIT_NOFILE, limits)
    assert seen == [(min(limits[1], serve.OPEN_FILES), limits[1])]


def test_first_start_checks_the_cluster(capsys: Capture) -> None:
    """F-65 before anything is opened."""
    assert run(["serve", "--initial-cluster=other=http://localhost:2380", "--log-level=error"]) == 1
    assert "but not this member, 'default'" in capsys.readouterr().err


def test_restart_does_not_check_the_cluster(monkeypatch: pytest.MonkeyPatch) -> None:
    """F-70."""
    monkeypatch.setattr(Config, "has_data", lambda self: True)
    monkeypatch.setattr(serve, "_load_node", lambda: lambda config: 0)
    assert run(["serve", "--initial-cluster=other=http://localhost:2380", "--log-level=error"]) == 0


def test_grpcio_that_is_not_installed(monkeypatch: pytest.MonkeyPatch, capsys: Capture) -> None:
    monkeypatch.setattr("importlib.util.find_spec", lambda name: None)
    assert run(["serve", "--rpc-server=grpcio", "--data-dir=/nonexistent", "--log-level=error"]) == 1
    assert "pip install grpcio" in capsys.readouterr().err
