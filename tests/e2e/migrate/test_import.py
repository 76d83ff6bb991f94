"""`raftkv import` between two members, as its users see it."""

from __future__ import annotations

import signal
from pathlib import Path

import pytest

from raftkv.client import Client
from tests.e2e.migrate.support import RESERVED, Import, RunImport, content
from tests.support.waiting import wait_until

Sides = tuple[str, ...]


def test_keys_values_and_leases_arrive(source: Client, target: Client, sides: Sides, run_import: RunImport) -> None:
    lease = source.leases.grant(300).id
    for number in range(300):
        source.put(f"k{number}", bytes((number % 256,)) * number, lease=lease if number % 3 == 0 else 0)
    unused = source.leases.grant(200).id
    before_s = source.leases.info(lease).ttl
    code, text = run_import(*sides, "--until-synced")
    assert code == 0, text
    assert "300 keys, 2 leases" in text
    assert content(target) == content(source)
    assert len(content(target)) == 300
    mirror_s = target.leases.info(lease).ttl  # first, because both count down
    assert source.leases.info(lease).ttl <= mirror_s <= before_s + 2
    assert target.leases.info(unused).ttl <= 202
    assert target.get(RESERVED) is None


def test_changes_are_copied_until_a_second_import_takes_over(
    source: Client, target: Client, sides: Sides, run_import: RunImport, tmp_path: Path
) -> None:
    source.put("a", "1")
    source.put("b", "1")
    with Import(tmp_path, *sides) as first:
        first.wait_follows()
        source.put("a", "2")
        source.delete("b")
        source.put("c", "3")
        wait_until("the changes arrive", lambda: content(target) == content(source))
        code, text = run_import(*sides, "--until-synced")
        assert code == 0, text
        assert "Resuming the earlier import" in text
        assert first.wait_exit() == 8
        assert "another `raftkv import` has taken over" in first.text
    assert content(target) == content(source) == {b"a": (b"2", 0), b"c": (b"3", 0)}


@pytest.mark.parametrize("number", [signal.SIGINT, signal.SIGTERM])
def test_a_signal_stops_the_import(number: signal.Signals, sides: Sides, tmp_path: Path) -> None:
    with Import(tmp_path, *sides) as running:
        running.wait_follows()
        running.process.send_signal(number)
        assert running.wait_exit() == 130
        assert "the same command resumes" in running.text


def test_changes_that_the_source_has_compacted_meanwhile_arrive(
    source: Client, target: Client, sides: Sides, run_import: RunImport, tmp_path: Path
) -> None:
    for number in range(50):
        source.put(f"k{number}", "1")
    with Import(tmp_path, *sides) as running:
        running.wait_follows()
    source.delete(prefix="k1")
    source.put("k2", "2", lease=source.leases.grant(600))
    source.put("k3", "1", lease=source.leases.grant(600))
    source.delete("k4")
    source.put("k4", "1")
    source.compact(source.put("new", "1").revision)
    code, text = run_import(*sides, "--until-synced")
    assert code == 0, text
    assert "The source has compacted changes" in text
    assert content(target) == content(source)


def test_existing_keys_are_not_overwritten(source: Client, target: Client, sides: Sides, run_import: RunImport) -> None:
    source.put("a", "new")
    target.put("a", "old")
    target.put("b", "old")
    code, text = run_import(*sides, "--until-synced")
    assert code == 1
    assert "the target holds 2 keys already" in text
    assert content(target) == {b"a": (b"old", 0), b"b": (b"old", 0)}
    code, text = run_import(*sides, "--until-synced", "--replace")
    assert code == 0, text
    assert content(target) == {b"a": (b"new", 0)}


def test_a_prefix_is_copied_to_another_prefix(
    source: Client, target: Client, sides: Sides, run_import: RunImport, tmp_path: Path
) -> None:
    lease = source.leases.grant(300).id
    source.put("jobs/1", "1", lease=lease)
    source.put("other", "1", lease=source.leases.grant(300).id)
    target.put("other", "mine")
    with Import(tmp_path, *sides, "--prefix", "jobs/", "--dest-prefix", "old/jobs/") as running:
        running.wait_follows()
        source.put("jobs/2", "2")
        source.put("other", "2")
        wait_until("the change arrives", lambda: target.get("old/jobs/2"))
    code, text = run_import(*sides, "--prefix=jobs/", "--dest-prefix=old/jobs/", "--until-synced")
    assert code == 0, text
    assert content(target) == {b"old/jobs/1": (b"1", lease), b"old/jobs/2": (b"2", 0), b"other": (b"mine", 0)}
    assert target.leases.list() == (lease,)


def test_clients_that_still_write_are_noticed(
    source: Client, target: Client, sides: Sides, run_import: RunImport, tmp_path: Path
) -> None:
    source.put("a", "0")
    with Import(tmp_path, *sides, "--until-synced") as running:
        number = 0
        while running.process.poll() is None:
            number += 1
            source.put("a", str(number))
        assert running.wait_exit() == 6, running.text
        assert "NOT COMPLETE: clients are still writing to the source" in running.text
    code, text = run_import(*sides, "--until-synced")
    assert code == 0, text
    assert content(target) == {b"a": (str(number).encode(), 0)}
    assert target.get(RESERVED) is None


@pytest.mark.slow
def test_a_program_that_writes_to_the_target_is_noticed(
    source: Client, target: Client, sides: Sides, run_import: RunImport, tmp_path: Path
) -> None:
    source.put("a", "1")
    with Import(tmp_path, *sides) as running:
        running.wait_follows()
        target.put("mine", "1")
    code, text = run_import(*sides, "--until-synced")
    assert code == 7
    assert "mine: only in the target" in text
    assert target.get("mine") is not None
    code, text = run_import(*sides, "--until-synced", "--replace")
    assert code == 0, text
    assert content(target) == {b"a": (b"1", 0)}


def test_users_and_roles_are_copied_without_passwords(
    source: Client, target: Client, sides: Sides, run_import: RunImport
) -> None:
    source.put("a", "1")
    source.auth.add_role("reader")
    source.auth.grant_permission("reader", "read", prefix="jobs/")
    source.auth.add_user("ann", "secret")
    source.auth.grant_role("ann", "reader")
    code, text = run_import(*sides, "--until-synced")
    assert "1 user and 1 role" in text
    assert target.auth.users() == ()
    code, text = run_import(*sides, "--until-synced", "--replace", "--users")
    assert code == 0, text
    assert "raftkv user passwd ann" in text
    assert target.auth.roles_of("ann") == ("reader",)
    assert target.auth.permissions_of("reader") == source.auth.permissions_of("reader")
    code, text = run_import(*sides, "--until-synced", "--replace", "--users")
    assert "the target has all of these names already" in text
