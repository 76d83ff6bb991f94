"""The how-tos of maintenance.md, quotas.md and corruption.md."""

import os

import pytest

from raftkv.client import Refused
from tests.e2e.manual.support import FOUNDERS, section, settings_in, steps
from tests.support.manual import Example

PAGE = "maintenance.md"
QUOTA_BYTES = 16 << 20
VALUE_BYTES = 400_000
TABLE_FIGURES = r"\d+ MB|[\d.]+%|\d+(?= +(/app/reports|total))"
"""How many puts fit into the quota varies."""


def _fill(client):
    """Rewrites a key until its history would take twice the quota."""
    for _ in range(2 * QUOTA_BYTES // VALUE_BYTES):
        client.put("/app/reports/daily", os.urandom(VALUE_BYTES))


def test_a_full_store_accepts_puts_again(machines):
    for settings in machines.settings.values():
        settings["ETCD_QUOTA_BACKEND_BYTES"] = str(QUOTA_BYTES)
        del settings["ETCD_INITIAL_AUTO_COMPACTION_ON_QUOTA"]
    machines.start_cluster()
    with machines.client() as client:
        client.put("/app/tmp/upload", os.urandom(VALUE_BYTES))
        with pytest.raises(Refused, match="database space exceeded"):
            _fill(client)
    machines.follow(Example("raftkv alarm list", "... NOSPACE ..."))

    machines.follow(*steps(PAGE, "Get out of NOSPACE"), varying=TABLE_FIGURES)


def test_routine_maintenance_prints_what_the_manual_shows(machines):
    for name in FOUNDERS:
        machines.settings[name] |= settings_in(section(PAGE, "Automatic compaction"))
    machines.start_cluster()
    with machines.client() as client:
        client.put("greeting", "hi")
        client.put("greeting", "hello")

    machines.follow(*steps(PAGE, "Compaction and quota"))
    machines.follow(*steps(PAGE, "Defragmentation"), varying=r"took \S+")
    machines.follow(*steps(PAGE, "Comparing the members"))
    machines.follow(*steps("quotas.md"))


def test_check_finds_a_corrupt_record_and_a_start_repairs_it(machines):
    stop, check, start, status = steps("corruption.md", "Check a member's files")
    machines.start_cluster()
    read_from_db3 = Example("raftkv get greeting --endpoints=10.0.0.3:2379", "greeting hello")
    machines.follow(Example("raftkv put greeting hello", "OK"), read_from_db3, stop)
    with (machines.data_dir("db3") / "member/snap/data.mdb").open("r+b") as store:
        used_part = store.read(1 << 20)
        store.seek(0)
        store.write(used_part.replace(b"hello", b"jello"))

    machines.follow(check, varying=r"entry \d+")
    machines.follow(start, status, read_from_db3)
