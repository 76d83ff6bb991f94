"""The faults: what each does to links or processes, and how it is undone.

`plan` decides when a fault starts and how long it lasts; `nemesis` chooses the members.
"""

from __future__ import annotations

from collections.abc import Callable, Mapping, Sequence
from typing import Final, NamedTuple

from chaos.faults.plan import Step
from chaos.harness.cluster import Cluster
from chaos.harness.links import Direction, Links
from chaos.harness.member import Member, State
from raftkv.tools.devcluster.toxiproxy import CUT, Toxic


class Environment(NamedTuple):
    """The things that a fault acts on. A fault's functions may block: they run in a thread, one at a time."""

    cluster: Cluster
    links: Links


class Fault(NamedTuple):
    begin: Callable[[Environment, Step, Sequence[Member]], str]
    """Starts the fault for these members. Returns details for the report; may be empty."""
    end: Callable[[Environment, Step, Sequence[Member]], None]


def _label(step: Step) -> str:
    return f"step{step.number}"


# --- links ------------------------------------------------------------------------------------------------------------


def outbound(environment: Environment, victims: Sequence[Member]) -> list[Direction]:
    return [(victim.number, other.number) for victim in victims for other in environment.cluster.others(victim)]


def inbound(environment: Environment, victims: Sequence[Member]) -> list[Direction]:
    return [(receiver, sender) for sender, receiver in outbound(environment, victims)]


def both_directions(environment: Environment, victims: Sequence[Member]) -> list[Direction]:
    """Each direction once, even if both members are victims."""
    return sorted({*outbound(environment, victims), *inbound(environment, victims)})


def _begin_cut(environment: Environment, step: Step, victims: Sequence[Member]) -> str:
    environment.links.put(_label(step), CUT, both_directions(environment, victims))
    return ""


def _begin_cut_one_link(environment: Environment, step: Step, victims: Sequence[Member]) -> str:
    victim = victims[0]
    others = environment.cluster.others(victim)
    other = others[int(step.pick * len(others))]
    environment.links.put(_label(step), CUT, [(victim.number, other.number), (other.number, victim.number)])
    return f"only from {other.name}"


def _begin_mute(environment: Environment, step: Step, victims: Sequence[Member]) -> str:
    environment.links.put(_label(step), CUT, outbound(environment, victims))
    return ""


def _begin_deafen(environment: Environment, step: Step, victims: Sequence[Member]) -> str:
    environment.links.put(_label(step), CUT, inbound(environment, victims))
    return ""


def _begin_delay(environment: Environment, step: Step, victims: Sequence[Member]) -> str:
    latency_ms = round(20 + 180 * step.strength)
    jitter_ms = latency_ms // 2
    toxic = Toxic("latency", {"latency": latency_ms, "jitter": jitter_ms})
    environment.links.put(_label(step), toxic, both_directions(environment, victims))
    return f"{latency_ms} ± {jitter_ms} ms each way"


def _begin_lag(environment: Environment, step: Step, victims: Sequence[Member]) -> str:
    latency_ms = round(50 + 350 * step.strength)
    toxic = Toxic("latency", {"latency": latency_ms, "jitter": latency_ms // 2})
    environment.links.put(_label(step), toxic, outbound(environment, victims))
    return f"{latency_ms} ± {latency_ms // 2} ms, only from it to the others"


def _begin_reset(environment: Environment, step: Step, victims: Sequence[Member]) -> str:
    after_ms = round(50 + 700 * step.strength)
    toxic = Toxic("reset_peer", {"timeout": after_ms}, toxicity=0.7)
    environment.links.put(_label(step), toxic, both_directions(environment, victims))
    return f"7 of 10 connections, {after_ms} ms after their first byte"


def _begin_throttle(environment: Environment, step: Step, victims: Sequence[Member]) -> str:
    rate_kb = round(2 + 48 * step.strength)
    environment.links.put(_label(step), Toxic("bandwidth", {"rate": rate_kb}), both_directions(environment, victims))
    return f"{rate_kb} KB/s each way"


def _end_toxic(environment: Environment, step: Step, _victims: Sequence[Member]) -> None:
    environment.links.lift(_label(step))


# --- processes --------------------------------------------------------------------------------------------------------
# Steps overlap, so a member may already be down when it should be killed or paused, or may have left the cluster.


def _begin_kill(_environment: Environment, _step: Step, victims: Sequence[Member]) -> str:
    # Kill all before waiting: a member that survived longer could save what the others have lost.
    for victim in victims:
        victim.kill9()
    for victim in victims:
        victim.reap()
    return ""


def _end_kill(_environment: Environment, _step: Step, victims: Sequence[Member]) -> None:
    for victim in victims:
        if victim.joined and victim.state is State.DOWN:
            victim.start()


def _begin_pause(_environment: Environment, _step: Step, victims: Sequence[Member]) -> str:
    running = [victim for victim in victims if victim.state is State.RUNNING]
    for victim in running:
        victim.pause()
    return "" if running else "was not running"


def _end_pause(_environment: Environment, _step: Step, victims: Sequence[Member]) -> None:
    for victim in victims:
        if victim.state is State.PAUSED:
            victim.resume()


FAULTS: Final[Mapping[str, Fault]] = {
    "cut": Fault(_begin_cut, _end_toxic),
    "cut-one-link": Fault(_begin_cut_one_link, _end_toxic),
    "mute": Fault(_begin_mute, _end_toxic),
    "deafen": Fault(_begin_deafen, _end_toxic),
    "delay": Fault(_begin_delay, _end_toxic),
    "lag": Fault(_begin_lag, _end_toxic),
    "reset": Fault(_begin_reset, _end_toxic),
    "throttle": Fault(_begin_throttle, _end_toxic),
    "kill": Fault(_begin_kill, _end_kill),
    "pause": Fault(_begin_pause, _end_pause),
}
"""Name in the plan -> fault."""
