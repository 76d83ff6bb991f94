"""`raftkv serve --print-config`."""

import json
import os

import pytest

from raftkv.cli.commands import serve
from raftkv.cli.main import run
from raftkv.config.tables import SETTINGS


@pytest.fixture(autouse=True)
def _isolated(monkeypatch, tmp_path):
    monkeypatch.setattr(os, "environ", {})
    monkeypatch.chdir(tmp_path)
    monkeypatch.setattr(serve, "_load_node", lambda: pytest.fail("a member was started"))


@pytest.fixture
def printed(capsys):
    def settings(*flags):
        assert run(["serve", *flags, "--print-config=json"]) == 0
        return {name: tuple(each.values()) for name, each in json.loads(capsys.readouterr().out).items()}

    return settings


def test_every_setting_has_its_value_and_source(printed, tmp_path):
    os.environ.update(ETCD_MAX_TXN_OPS="7", RAFTKV_DEFAULTS="--log-level=warn")
    found = printed(
        "-name", "n1", "--compaction-sleep-interval=0", "--log-outputs=log", "--experimental-initial-corrupt-check"
    )
    assert list(found) == list(SETTINGS)
    assert found["name"] == ("n1", "flag", "--name")
    assert found["max-txn-ops"] == ("7", "environment", "ETCD_MAX_TXN_OPS")
    assert found["log-level"] == ("warn", "environment", "RAFTKV_DEFAULTS")
    assert found["heartbeat-interval"] == ("100", "default", "")
    assert found["data-dir"] == ("n1.etcd", "default", "")
    assert found["initial-cluster"] == ("n1=http://localhost:2380", "default", "")
    assert found["compaction-sleep-interval"] == ("10ms", "flag", "--compaction-sleep-interval"), "0 is the default"
    assert found["feature-gates"] == ("InitialCorruptCheck=true", "flag", "--experimental-initial-corrupt-check")
    assert list(tmp_path.iterdir()) == []


def test_file_overrides_flags_with_a_warning(tmp_path, capsys):
    (tmp_path / "c.yml").write_text("name: n2\n")
    assert run(["serve", "--print-config", "--config-file=c.yml", "--name=ignored"]) == 0
    out, err = capsys.readouterr()
    assert [line.split() for line in out.splitlines()[:3]] == [
        ["SETTING", "SOURCE", "VALUE"],
        ["config-file", "flag", "--config-file", "c.yml"],
        ["name", "file", "name", "n2"],
    ]
    assert err.startswith("raftkv: warning: ")
    assert "flag --name" in err


def test_defaults_under_the_name_etcd(capsys):
    assert serve.run(["--print-config=json"], defaults=["--log-format=json"]) == 0
    found = json.loads(capsys.readouterr().out)["log-format"]
    assert found == {"value": "json", "source": "default", "origin": "for this program name"}


@pytest.mark.parametrize("flag", ["--print-config", "--print-config=json"])
@pytest.mark.parametrize("login", ["--discovery-user=ann:s3cret", "--discovery-user=ann --discovery-password=s3cret"])
def test_secrets_are_hidden(flag, login, capsys):
    assert run(["serve", flag, "--discovery-endpoints=127.0.0.1:1", "--discovery-token=s3cret", *login.split()]) == 0
    output = "".join(capsys.readouterr())
    assert "ann" in output
    assert "s3cret" not in output


@pytest.mark.parametrize(
    "flags", ["--nmae=x", "--election-timeout=1", "--config-file=none", "--initial-cluster=other=http://localhost:2380"]
)
def test_invalid_settings_fail_as_at_startup(flags, capsys):
    argv = ["serve", "--log-level=error", flags]
    at_startup = run(argv), capsys.readouterr()
    assert at_startup[0] != 0
    assert (run([*argv, "--print-config"]), capsys.readouterr()) == at_startup


@pytest.mark.parametrize(
    ("flags", "code", "message"),
    [("--print-config=xml", 2, "is not one of text, json"), ("--print-config json", 1, "or --print-config=json")],
)
def test_invalid_format(flags, code, message, capsys):
    assert run(["serve", *flags.split()]) == code
    assert message in capsys.readouterr().err
