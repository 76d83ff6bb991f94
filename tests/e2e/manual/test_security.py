"""The how-tos of security.md that need a cluster."""

from tests.e2e.manual.support import FOUNDERS, section, settings_in, steps
from tests.support.manual import Example, blocks, examples

PAGE = "security.md"
TURNING_ON = "Turning on TLS in a running cluster"


def _configure(machines, lines):
    """Gives each member db1's lines, with its own address."""
    for name in FOUNDERS:
        own = {key: value.replace("10.0.0.1", f"10.0.0.{name[-1]}") for key, value in settings_in(lines).items()}
        machines.settings[name] |= own | {key: value for key, value in settings_in(lines).items() if "URLS" not in key}
        # On loopback, connections come from 127.0.0.1 instead of the member's address.
        machines.settings[name]["ETCD_PEER_SKIP_CLIENT_SAN_VERIFICATION"] = "true"


def _for(name, example):
    """The same step for another member, under an id of its own."""

    def own(text):
        text = text.replace("4b6ec5e0c95fe17e", f"4b6ec5e0c95fe17{name[-1]}")
        return text.replace("db1", name).replace("10.0.0.1", f"10.0.0.{name[-1]}")

    return Example(*map(own, example))


def _rejections(machines):
    lines = [line for name in FOUNDERS for line in machines.output_of(name).splitlines()]
    return [line for line in lines if "own certificate" in line or "certificate verify" in line or "issuer" in line]


def test_tls_is_turned_on_in_a_running_cluster(machines):
    text = section(PAGE, TURNING_ON)
    files, restart, peers, clients, finish = (examples(f"```console\n{b}```") for b in blocks("console", text))
    both_schemes, only_tls = blocks("sh", text)
    machines.start_cluster()
    machines.follow(Example("raftkv put before plaintext", "OK"), *files)
    _configure(machines, both_schemes)
    machines.follow(*restart)
    for name in FOUNDERS:
        machines.follow(*(_for(name, each) for each in peers))
    machines.follow(*clients)
    _configure(machines, only_tls)
    machines.follow(*finish, Example("raftkv get before --print-value-only", "plaintext"))
    assert not _rejections(machines)


def test_members_accept_each_other_at_every_step_of_changing_the_ca(machines):
    """Open connections would hide a mistake. So each step is first done on db1 alone, which then restarts."""
    text = section(PAGE, TURNING_ON)
    files, _, _, clients, _ = (examples(f"```console\n{b}```") for b in blocks("console", text))
    machines.follow(*files)
    for lines in blocks("sh", text):
        _configure(machines, lines)
    machines.start_cluster()
    machines.follow(*clients)

    for step in steps(PAGE, "Changing the CA"):
        if "in db1 db2 db3" in step.command:
            machines.follow(Example(step.command.replace(" db2 db3", ""), step.output))
            machines.follow(Example("systemctl restart raftkv # on db1", ""))
        machines.follow(step)

    machines.follow(Example("raftkv status", "... 3 of 3 members are up. ..."))
    assert not _rejections(machines)
