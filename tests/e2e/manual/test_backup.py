"""The how-tos of backup.md."""

from tests.e2e.manual.support import FOUNDERS, section, settings_in, steps
from tests.support.manual import Example

PAGE = "backup.md"


def test_a_restore_returns_the_cluster_to_its_snapshot(machines):
    machines.start_cluster()
    machines.follow(Example("raftkv put greeting hi", "OK"), Example("raftkv put greeting hello", "OK"))
    machines.follow(*steps(PAGE, "One snapshot"), varying=r"[\d,]+ bytes|\d+ kB|\b[0-9a-f]{2,8}(?= \|)")
    machines.follow(Example("raftkv put greeting later", "OK"))

    file_hash, restore_drill, serve, member_hash, _ = steps(PAGE, "A restore drill")
    machines.follow(file_hash, restore_drill)
    machines.in_background("drill", serve.command)
    machines.wait_serving("drill")
    machines.follow(member_hash)

    *clear, restore, start, hashes, get = steps(PAGE, "Restore")
    machines.follow(*clear)
    for number, name in enumerate(FOUNDERS, 1):
        command = restore.command.replace("db1", name, 1).replace("10.0.0.1", f"10.0.0.{number}", 1)
        machines.follow(restore._replace(command=command), on=name)
        machines.settings[name] |= settings_in(section(PAGE, "Restore"))
    machines.follow(start, hashes, get)


def test_a_continuous_backup_is_verified(machines):
    mkdir, run, _ = steps(PAGE, "Continuous backups")
    machines.start_cluster()
    machines.follow(mkdir)
    machines.in_background("service", run.command)
    machines.wait_logged("service", "saved base snapshot")

    machines.follow(*steps(PAGE, "Verify a backup"))
