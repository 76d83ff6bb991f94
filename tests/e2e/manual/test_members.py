"""The how-tos of members.md and leadership.md."""

import re

from tests.e2e.manual.support import FOUNDERS, section, settings_in, steps
from tests.support.manual import Example, blocks, examples
from tests.support.processes import START_S

PAGE = "members.md"


def _ids(machines):
    with machines.client() as client:
        return {member.name: member.id for member in client.members.list()}


def test_a_new_cluster_waits_for_all_members_and_then_takes_changes(machines):
    *start, put = steps(PAGE, "The first start")
    machines.follow(*start)
    machines.wait_serving(*FOUNDERS)
    machines.follow(put)

    machines.follow(*steps("leadership.md", "Move leadership"))
    machines.follow(*steps(PAGE, "Change a member's address"))


def test_a_cluster_grows_to_five_and_a_member_is_removed(machines):
    text = section(PAGE, "Grow from three members to five")
    machines.start_cluster()

    *add_db4, status = examples(text)
    db4_lines, final_lines = blocks("sh", text)
    machines.settings["db4"] = machines.settings["db1"] | settings_in(db4_lines)
    machines.follow(*add_db4)

    text_for_db5 = text.replace("db4", "db5").replace("10.0.0.4", "10.0.0.5")
    *add_db5, _ = examples(text_for_db5)
    db5_lines, _ = blocks("sh", text_for_db5)
    machines.settings["db5"] = machines.settings["db1"] | settings_in(db5_lines) | settings_in(final_lines)
    machines.follow(*add_db5, status)

    # The settings of the last step take effect only when an old member loses its data.
    machines.settings["db1"] |= settings_in(final_lines)
    machines.lose("db1")
    machines.start("db1")
    machines.wait_serving("db1")
    machines.follow(status)

    machines.follow(*steps(PAGE, "Remove a member"))
    assert machines.processes["db5"].wait(START_S) == 0


def test_a_lost_member_replaces_itself(machines):
    [status] = steps("health.md", "`raftkv status`")
    for settings in machines.settings.values():
        settings["RAFTKV_SUPERVISOR"] = "systemd:raftkv"
    machines.start_cluster()
    lost_id = _ids(machines)["db3"]
    machines.lose("db3")

    findings, _, _ = status.output.partition("MEMBER")  # the table has measurements
    machines.follow(status._replace(output=f"{findings}..."), varying=r"db\d is the leader")
    machines.follow(*steps(PAGE, "At the same address"))

    assert _ids(machines)["db3"] != lost_id


def test_member_replace_moves_a_lost_member_to_a_new_machine(machines):
    [replace] = steps(PAGE, "At a new address")
    machines.start_cluster()
    machines.lose("db3")
    machines.follow(Example("raftkv get any -o json", '{"revision":...}'))  # waits for a leader, in case db3 led

    command = machines.in_background("replace", replace.command)
    machines.wait_logged("replace", "--initial-auto-compaction-on-quota")
    serve = re.search(r"raftkv serve (.*\\\n)+.*", machines.output_of("replace"))
    machines.in_background("db6", serve[0])

    assert command.wait(START_S) == 0
    assert machines.shows(replace, machines.output_of("replace"), varying=r"db[12]=[^,\s]+")  # listed in any order
