"""The command table matches the code, and every command has usable help."""

import importlib
import inspect

import pytest

from raftkv.cli.commands.tables import RAFTKV
from raftkv.cli.framework.command import Group, find, flags_of
from raftkv.cli.main import run
from raftkv.config.tables import FEATURE_GATES, SECTIONS, SETTINGS
from raftkv.tools.devcluster.directory import DEFAULT_BASE_PORT, DEFAULT_SIZE
from raftkv.tools.devcluster.hints import DEFAULT_DIR
from tests.support.cli import command_of

GROUPS = [group for group in RAFTKV.commands if isinstance(group, Group)]
COMMANDS = {
    **{each.name: each for each in RAFTKV.listed if each not in GROUPS and each.name != "help"},
    **{f"{group.name} {each.name}": each for group in GROUPS for each in group.commands},
}


@pytest.fixture
def help_of(capsys):
    def output(*argv):
        assert run(argv) == 0
        out, err = capsys.readouterr()
        assert (err, "\x1b" in out) == ("", False)
        return out

    return output


@pytest.mark.parametrize("path", COMMANDS)
def test_command_is_implemented_and_documented(path, help_of):
    command = COMMANDS[path]
    module, function = command.run.split(":")
    implementation = getattr(importlib.import_module(f"raftkv.cli.commands.{module}"), function)
    assert next(iter(inspect.signature(implementation).parameters)) == ("argv" if command.is_raw else "session")
    text = help_of(*path.split(), "--help")
    assert text.startswith(f"Usage: raftkv {path} ")
    assert text == help_of("help", *path.split())
    flags = flags_of(command).values()
    assert all(f"--{flag.name}" in text for flag in flags if not flag.is_hidden and flag.name != "help")
    shorts = [flag.short for flag in flags if flag.short]
    assert len(set(shorts)) == len(shorts)


@pytest.mark.parametrize("argv", ["--help", "-h", "help", "help --help", "help help"])
def test_overview_lists_every_command_under_a_heading(argv, help_of):
    text = help_of(*argv.split())
    assert all(f"\n{heading}:\n" in text for heading in RAFTKV.sections)
    unwrapped = " ".join(text.split())
    assert all(text.count(f"\n  {each.name} ") == 1 and each.summary in unwrapped for each in RAFTKV.listed)


@pytest.mark.parametrize("group", GROUPS, ids=lambda group: group.name)
def test_group_without_subcommand_prints_its_help(group, help_of, capsys):
    """etcdctl's groups exit with 0. For the others it is a usage error."""
    text = help_of(group.name, "--help")
    assert text == help_of("help", group.name)
    assert all(f"\n  {each.name} " in text for each in group.commands)
    assert run([group.name]) == (2 if group.is_admin else 0)
    assert capsys.readouterr() == (("", text) if group.is_admin else (text, ""))


def test_help_wraps_to_the_terminal(monkeypatch, help_of):
    """Except for examples and flag spellings, which must stay copyable."""
    monkeypatch.setenv("COLUMNS", "60")
    for path in ("", *(group.name for group in GROUPS), *COMMANDS):
        sections = [each for each in help_of("help", *path.split()).split("\n\n") if not each.startswith("Examples:")]
        lines = [line for each in sections for line in each.splitlines() if not line.startswith("  -")]
        assert [line for line in lines if len(line) > 60 and " " in line.strip()] == [], path


def test_help_does_not_run_the_command(help_of):
    assert help_of("help", "put", "k", "--endpoints=127.0.0.1:1", "--").startswith("Usage: raftkv put ")
    assert help_of("cluster", "kill", "--bogus", "-h").startswith("Usage: raftkv cluster kill ")


def test_serve_help_lists_all_settings(help_of):
    text = help_of("serve", "-h")
    assert all(f"\n{heading}:\n" in text for heading in SECTIONS)
    text = " ".join(text.split())
    assert all(f" --{each.name} " in text and f"[{each.env}]" in text for each in SETTINGS.values())
    assert all(each.default_note or each.default in text for each in SETTINGS.values())
    assert all(f"--feature-gates={gate}=true" in text for gate in FEATURE_GATES)
    assert "Not supported: discovery with etcd's v2 protocol." in text


def test_cluster_help_states_the_real_defaults():
    """The table repeats them, because importing them would slow down every command."""
    flags = flags_of(command_of("cluster", "start")[0])
    assert str(DEFAULT_SIZE) in flags["size"].choices
    for name, default in (("size", DEFAULT_SIZE), ("base-port", DEFAULT_BASE_PORT), ("dir", f"./{DEFAULT_DIR}")):
        assert flags[name].help.endswith(f"({default})")


@pytest.mark.parametrize(
    ("prefix", "name"), [("wat", "watch"), ("mem", "member"), ("hist", "history"), ("s", "status"), ("de", None)]
)
def test_prefix_selects_the_same_command_as_in_etcdctl(prefix, name):
    found = find(prefix, RAFTKV.commands)
    assert (found and found.name) == name
