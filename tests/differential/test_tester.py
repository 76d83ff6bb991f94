"""The differential tester detects planted bugs and invalid watch streams, and shrinks failing scripts."""

import math
import sys
from dataclasses import replace
from pathlib import Path

import pytest

from raftkv.pb import rpc_pb2
from tests.differential.differ.campaign import Options, ScriptResult, ScriptRunner, Tally, run_many, shrink_script
from tests.differential.differ.ops import Call, Op, Script, WatchCreate
from tests.differential.differ.pair import PairOptions
from tests.differential.differ.shrink import shrink
from tests.differential.differ.strategies.script import MIN_OPS, chosen, script_of
from tests.differential.differ.watch_stream import WatchStream
from tests.support.processes import Program

_FAULTY = Path(__file__).with_name("faulty_raftkv.py")


# --- shrinking --------------------------------------------------------------------------------------------------------


def _puts(count: int) -> tuple[Op, ...]:
    return tuple(Call("KV.Put", {"key": b"%d" % n, "value": b"v", "prev_kv": True}) for n in range(count))


async def test_shrinking_keeps_only_the_operations_that_matter() -> None:
    """Two of sixty, in their order, and of their fields only the keys."""

    async def fails(script: Script) -> bool:
        keys = [op.fields.get("key") for op in script.ops if isinstance(op, Call)]
        return b"17" in keys and b"41" in keys[keys.index(b"17") :]

    smallest = await shrink(Script(1, _puts(60)), fails)
    assert smallest.ops == (Call("KV.Put", {"key": b"17"}), Call("KV.Put", {"key": b"41"}))


# --- scripts ----------------------------------------------------------------------------------------------------------


def test_seed_determines_the_script() -> None:
    families = chosen(None, frozenset())
    assert script_of(5, families) == script_of(5, families)
    assert script_of(5, families) != replace(script_of(6, families), seed=5)


def test_scripts_cover_many_kinds_of_operations() -> None:
    families = chosen(None, frozenset())
    scripts = [script_of(seed, families) for seed in range(40)]
    assert all(len(script.ops) >= MIN_OPS for script in scripts)
    kinds = {getattr(op, "method", type(op).__name__) for script in scripts for op in script.ops}
    assert {"KV.Range", "KV.Txn", "KV.Compact", "WatchCreate", "KeepAlive", "Lock.Lock", "Auth.AuthEnable"} <= kinds
    fields = {name for script in scripts for op in script.ops if isinstance(op, WatchCreate) for name in op.fields}
    assert {"start_revision", "filters", "prev_kv", "watch_id", "fragment"} <= fields


# --- invariants of a watch stream -------------------------------------------------------------------------------------


def _stream() -> WatchStream:
    stream = WatchStream.__new__(WatchStream)  # without a call
    stream.created, stream.progress, stream.watchers, stream.problems = [], [], {}, []
    stream.ended = None
    stream._fragmented, stream._next_is_fragmented = set(), False
    stream.take(rpc_pb2.WatchResponse(watch_id=3, created=True))
    return stream


def _events(*revisions: int, watch_id: int = 3, header: int = 0, fragment: bool = False) -> rpc_pb2.WatchResponse:
    return rpc_pb2.WatchResponse(
        header=rpc_pb2.ResponseHeader(revision=header or max(revisions)),
        watch_id=watch_id,
        fragment=fragment,
        events=[{"kv": {"key": b"a", "mod_revision": revision}} for revision in revisions],
    )


def test_valid_stream_passes() -> None:
    stream = _stream()
    for response in (_events(2), _events(3, 3, 5), _events(6, header=9), rpc_pb2.WatchResponse(watch_id=-1)):
        stream.take(response)
    stream.take(rpc_pb2.WatchResponse(watch_id=3, canceled=True))
    assert stream.problems == []
    assert [event.kv.mod_revision for event in stream.watchers[3].events] == [2, 3, 3, 5, 6]


@pytest.mark.parametrize(
    ("rule", "responses"),
    [
        ("W-54", [_events(3), _events(2)]),
        ("W-54", [_events(5, 4, header=5)]),
        ("W-55", [_events(3), _events(3)]),
        ("W-56", [_events(4, header=3)]),
        ("W-08", [_events(4, watch_id=9)]),
        ("W-30", [rpc_pb2.WatchResponse(watch_id=3, canceled=True), _events(4)]),
        ("W-82", [_events(4, fragment=True)]),
    ],
)
def test_invalid_stream_is_detected(rule: str, responses: list[rpc_pb2.WatchResponse]) -> None:
    stream = _stream()
    for response in responses:
        stream.take(response)
    assert len(stream.problems) == 1
    assert rule in stream.problems[0]


# --- planted bugs -----------------------------------------------------------------------------------------------------


def _faulty(etcd: Program, fault: str) -> Options:
    """raftkv with one planted fault (see faulty_raftkv.py)."""
    program = Program("raftkv", (sys.executable, str(_FAULTY), fault, "serve"))
    return Options(PairOptions(etcd=Path(etcd.command[0]), raftkv=program), ("kv", "watch"), jobs=1)


def _first_difference(options: Options) -> ScriptResult:
    tally = Tally()
    results = run_many(options, range(1, 40))
    for result in results:
        tally.add(result)
        if not tally.passed:
            break
    results.close()
    assert not tally.broken, tally.broken[0].broken
    (failed,) = tally.first.values()
    return failed


@pytest.mark.differential
@pytest.mark.parametrize(("fault", "shown"), [("text", "is not provided"), ("event", "W-54")])
def test_planted_bug_is_found(etcd_program: Program, fault: str, shown: str) -> None:
    failed = _first_difference(_faulty(etcd_program, fault))
    assert any(shown in line for line in failed.lines), failed.lines


@pytest.mark.differential
@pytest.mark.nightly
async def test_script_that_finds_a_planted_bug_is_shrunk(etcd_program: Program) -> None:
    """An empty value is stored incorrectly. Only the put and the range that show it remain."""
    ops: list[Op] = [Call("KV.Put", {"key": b"%d" % n, "value": b"v"}) for n in range(4)]
    ops += [Call("KV.Put", {"key": b"bad", "value": b"", "prev_kv": True}), Call("KV.DeleteRange", {"key": b"1"})]
    ops += [Call("KV.Range", {"key": b"bad", "limit": 3}), Call("KV.Range", {"key": b"2"})]
    script = Script(1, tuple(ops))

    script_runner = ScriptRunner(_faulty(etcd_program, "value"))
    try:
        result = await script_runner.run_script(script)
        assert "kvs[].value missing at etcd" in result.signature
        minimal = await shrink_script(script_runner, script, result.signature, max_s=math.inf)
    finally:
        await script_runner.drop_pair()
    assert minimal is not None
    assert minimal.ops == ("KV.Put(key=b'bad')", "KV.Range(key=b'bad')")
    assert "  kvs[0].value: etcd '(absent)', raftkv b'?'" in minimal.lines
