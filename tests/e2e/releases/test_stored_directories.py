"""This release reads all the data of earlier releases, and can modify it as if it had written it."""

import json
import shutil
import subprocess
from contextlib import closing
from pathlib import Path

import pytest

from raftkv.client import Client
from raftkv.pb import quota_pb2
from raftkv.rpc.resolver import Resolver
from raftkv.state.apply.lineage import Lineage
from raftkv.storage.backend.backend import Backend
from raftkv.storage.backend.integrity.check import check_directory
from raftkv.storage.backend.schema import SCHEMA_VERSION, Meta
from raftkv.storage.upgrade.conversion import has_old_store
from raftkv.system.member_paths import MemberPaths
from tests.contract.gateway import Gateway
from tests.e2e.releases.support import ARCHIVES, HERE, NAME, member_on
from tests.support.archive_workload import continue_workload, pod, write_before_kill, write_before_restart
from tests.support.archives import differences, unpack
from tests.support.auth_calls import AuthCalls
from tests.support.cluster import Member
from tests.support.member_client import MemberClient
from tests.support.old_releases import FORMAT_1, FORMAT_2, Releases
from tests.support.patience import PATIENCE_S
from tests.support.processes import RAFTKV, Program
from tests.support.state_dump import dump_state
from tests.support.waiting import wait_until


def _name(archive: Path) -> str:
    return archive.name.removesuffix(".tar.xz")


def _event_kinds(member: Member) -> set[str]:
    return {each["kind"] for each in Gateway(member)("inspect/cluster").get("events", ())}


FULL = [archive for archive in ARCHIVES if archive.name.startswith("full-")]


@pytest.mark.parametrize("archive", ARCHIVES, ids=_name)
def test_archived_directory_has_its_original_state(archive: Path, directory: Path) -> None:
    """Checked after two starts, because the second must read the store that the first one has converted."""
    expected = unpack(archive, directory)
    store_dir = directory / "data" / "member" / "snap"
    is_old = has_old_store(store_dir)
    for start in ("first start", "second start"):
        with member_on(directory) as member:
            assert not differences(expected, dump_state(member.client)), start
            if is_old and start == "first start":
                kinds = wait_until("the conversion is an event", lambda: _event_kinds(member) - {"start", "election"})
                assert kinds == {"conversion"}
    assert check_directory(store_dir).version == SCHEMA_VERSION


@pytest.mark.parametrize("archive", FULL, ids=_name)
def test_archived_directory_is_salvaged_whole(archive: Path, directory: Path) -> None:
    expected = _without_ids(unpack(archive, directory / "old"))
    flags = [f"--data-dir={directory / 'data'}", f"--name={NAME}", "--bump-revision=0"]
    subprocess.run([*RAFTKV.command[:-1], "salvage", directory / "old" / "data", *flags], check=True)
    with member_on(directory) as member:
        assert not differences(expected, dump_state(member.client))


@pytest.mark.crash
@pytest.mark.parametrize("archive", FULL, ids=_name)
def test_archived_directory_can_be_modified_like_a_new_one(archive: Path, directory: Path) -> None:
    """Old records are overwritten, deleted, compared, compacted and defragmented, with `kill -9` in between. The
    reference is a new member that gets the same requests from the start and is never killed."""
    with member_on(directory / "new") as new:
        write_before_restart(new.client)
        write_before_kill(new.client)
        expected_responses = continue_workload(new.client, lambda: None)
        expected = _without_ids(dump_state(new.client))
    unpack(archive, directory / "old")
    with member_on(directory / "old") as old:
        responses = continue_workload(old.client, lambda: _kill_and_start(old))
        for number, (then, now) in enumerate(zip(expected_responses, responses, strict=True)):
            assert then == now, f"response {number}"
        assert not differences(expected, dump_state(old.client))
        _check_old_passwords(old.client)


def test_records_that_0_3_0_added_keep_their_meaning(directory: Path) -> None:
    unpack(HERE / "full-3-0.3.0.tar.xz", directory)
    paths = MemberPaths(directory / "data")
    resolver = Resolver()
    resolver.restore(paths.addresses.read_bytes())
    [name] = json.loads(paths.addresses.read_text())
    assert resolver.knows(name)

    with closing(Backend.open(paths.store)) as backend:
        lineage = Lineage(bytes(backend.tables.meta.get(backend.read(), Meta.LINEAGE)))
    # Both are at the same entry, but the other one was in that term from the start.
    assert lineage.conflict((10_000, 99), Lineage(), (1, 99))

    with member_on(directory) as member, Client(member.endpoint, timeout=PATIENCE_S) as client:
        listed = client.call("raftkvpb.Quota/List", quota_pb2.QuotaListRequest(), quota_pb2.QuotaListResponse)
    [exceeded] = [each for each in listed.quotas if each.prefix == pod(0)]
    assert (exceeded.max_bytes, exceeded.used_bytes) == (1, len(pod(0)) + 200)

    shutil.copytree(directory / "conflict", directory / "data", dirs_exist_ok=True)
    with member_on(directory) as member:
        member.wait_logged("ignoring a recorded conflict")  # it has no peers


@pytest.mark.parametrize(
    ("version", "archive"), [(FORMAT_1, "full-1-fa5b51d.tar.xz"), (FORMAT_2, "full-2-b8ac794.tar.xz")]
)
def test_snapshot_of_an_earlier_release_is_restored_and_converted(
    version: str, archive: str, directory: Path, releases: Releases
) -> None:
    """A backup from before an upgrade must remain usable for disaster recovery."""
    expected, backup, name = unpack(HERE / archive, directory / "old"), directory / "backup.db", f"--name={NAME}"
    _run(releases(version), "save", str(backup), f"--data-dir={directory / 'old' / 'data'}")
    cluster = f"--initial-cluster={NAME}=http://localhost:2380"
    (directory / "new").mkdir()
    _run(RAFTKV, "restore", str(backup), f"--data-dir={directory / 'new' / 'data'}", name, cluster, "--bump-revision=0")
    with member_on(directory / "new") as member:
        assert not differences(_without_ids(expected), dump_state(member.client))


def _run(program: Program, *arguments: str) -> None:
    """`raftkv snapshot` of this release."""
    *python, serve = program.command
    assert serve == "serve"
    done = subprocess.run([*python, "snapshot", *arguments], capture_output=True, text=True)
    assert done.returncode == 0, done.stderr


def _kill_and_start(member: Member) -> None:
    member.kill9()
    member.start()


def _without_ids(responses: dict[str, object]) -> dict[str, object]:
    return {query: response for query, response in responses.items() if query != "members"}


def _check_old_passwords(client: MemberClient) -> None:
    auth = AuthCalls(client.calls)
    auth.enable()
    assert auth.token("root", "r00t")
    assert auth.token("ann", "secret")
