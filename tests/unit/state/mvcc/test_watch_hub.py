"""The watch hub's scheduling, cost and corner cases. test_watch_model.py checks the delivery rules."""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from pathlib import Path

import pytest

from raftkv.state.mvcc.watch import catchup, watchers
from raftkv.state.mvcc.watch import hub as hub_module
from raftkv.state.mvcc.watch.events import RevisionEvents, SharedEvent, encode_events
from raftkv.state.mvcc.watch.hub import WatchHub, WatchStartError
from raftkv.state.mvcc.watch.range_index import WatchRangeEmptyError
from tests.support.call_count import calls_during
from tests.unit.state.mvcc.watch_history import PUT, RecordingSink, WatchedHistory, parsed_events


@pytest.fixture
def history(tmp_path: Path) -> Iterator[WatchedHistory]:
    history = WatchedHistory(tmp_path)
    yield history
    history.close()


@pytest.fixture
def hub(history: WatchedHistory) -> WatchHub:
    return WatchHub(history, history.tables)


def write(history: WatchedHistory, hub: WatchHub, *writes: tuple[bytes, bytes | None]) -> None:
    """One revision, published."""
    publish(history, hub, history.commit(writes))


def publish(history: WatchedHistory, hub: WatchHub, batch: list[RevisionEvents]) -> None:
    with history.env.begin() as txn:
        hub.publish(batch, txn)


def catch_up(history: WatchedHistory, hub: WatchHub, budget: int = 1_000_000) -> bool:
    with history.env.begin() as txn:
        return hub.catch_up(txn, budget)


# --- registering --------------------------------------------------------------------------------------------


def test_rejected_requests_register_nothing_w20_w22(hub: WatchHub) -> None:
    with pytest.raises(WatchRangeEmptyError):
        hub.watch(RecordingSink(), 0, b"b", b"a")
    with pytest.raises(WatchStartError):
        hub.watch(RecordingSink(), 0, b"b", b"", start_revision=-1)
    assert hub.statistics().streams == hub.statistics().watchers == 0


def test_unknown_filters_are_ignored_and_both_filters_drop_everything_w14(
    history: WatchedHistory, hub: WatchHub
) -> None:
    sink = RecordingSink()
    odd = hub.watch(sink, 0, b"k", b"", filters=[7])
    nothing = hub.watch(sink, 1, b"k", b"", filters=[0, 1])
    write(history, hub, (b"k", b"1"))
    write(history, hub, (b"k", None))
    assert len(sink.seen(odd)) == 2
    assert sink.seen(nothing) == []
    assert hub.synced(sink) == 3, "progress still works"


def test_two_watchers_of_one_range_share_the_bytes_w13(history: WatchedHistory, hub: WatchHub) -> None:
    sinks = [RecordingSink(), RecordingSink()]
    watchers = [hub.watch(sink, 0, b"k", b"l") for sink in sinks]
    write(history, hub, (b"k", b"1"))
    one, other = (sink.batches(watcher)[0] for sink, watcher in zip(sinks, watchers, strict=True))
    assert one.body is other.body


def test_one_event_has_one_batch_for_all_ranges_it_is_in(history: WatchedHistory, hub: WatchHub) -> None:
    sink = RecordingSink()
    for watch_id, range_end in enumerate((b"", b"l", b"m", b"\x00")):
        hub.watch(sink, watch_id, b"k", range_end)
    write(history, hub, (b"k", b"1"))
    assert len(sink.taken) == 4
    assert len({id(batch) for _, batch in sink.taken}) == 1


# --- events -------------------------------------------------------------------------------------------------


def test_large_values_end_a_step_early_but_never_split_a_revision_w92(
    history: WatchedHistory, hub: WatchHub, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(catchup, "BYTES_PER_STEP", 1000)
    write(history, hub, (b"a", b"x" * 2000), (b"b", b"x" * 2000))
    write(history, hub, (b"a", b"y"))
    sink = RecordingSink()
    watcher = hub.watch(sink, 0, b"\x00", b"\x00", start_revision=1)
    catch_up(history, hub)
    assert [len(batch.entries) for batch in sink.batches(watcher)] == [2, 1]


def test_prev_kv_stays_when_a_plain_watcher_of_the_range_is_cancelled_w13_w53(
    history: WatchedHistory, hub: WatchHub
) -> None:
    write(history, hub, (b"k", b"1"))
    write(history, hub, (b"k", b"2"))
    sink = RecordingSink()
    plain = hub.watch(sink, 0, b"k", b"", start_revision=3)
    with_prev = hub.watch(sink, 1, b"k", b"", start_revision=3, prev_kv=True)
    hub.cancel(plain)
    catch_up(history, hub)
    (batch,) = sink.batches(with_prev)
    assert [event.prev_kv.value for event in parsed_events(batch)] == [b"1"]


# --- slow readers -------------------------------------------------------------------------------------------


def test_slow_sink_loses_nothing_and_blocks_no_other_w91(history: WatchedHistory, hub: WatchHub) -> None:
    slow, quick = RecordingSink(capacity=1), RecordingSink()
    slow_watcher = hub.watch(slow, 0, b"k", b"")
    quick_watcher = hub.watch(quick, 0, b"k", b"")
    for number in range(5):
        write(history, hub, (b"k", b"%d" % number))
    assert len(quick.seen(quick_watcher)) == 5
    assert len(slow.seen(slow_watcher)) == 1
    assert slow.rejections == 1, "a full sink is not retried until it reports that it is ready"
    assert (hub.statistics().slow, hub.statistics().backlog_revisions) == (1, 4)
    assert catch_up(history, hub) is False, "a watcher that cannot be served does not count as work"
    slow.capacity = None
    hub.sink_ready(slow)
    catch_up(history, hub)
    assert slow.seen(slow_watcher) == quick.seen(quick_watcher)
    assert hub.statistics().slow == 0


def test_lag_of_watchers_is_reported(history: WatchedHistory, hub: WatchHub) -> None:
    for value in (b"1", b"2", b"3"):
        write(history, hub, (b"k", value))
    fresh, past, full = RecordingSink(), RecordingSink(), RecordingSink()
    watchers_ = [hub.watch(fresh, 0, b"k", b""), hub.watch(past, 0, b"k", b"", 2), hub.watch(full, 0, b"k", b"")]
    assert [hub.revisions_behind(each) for each in watchers_] == [0, 3, 0]
    full.capacity = 0
    write(history, hub, (b"k", b"4"))
    catch_up(history, hub)
    write(history, hub, (b"other", b"5"))
    assert [hub.revisions_behind(each) for each in watchers_] == [0, 0, 2]
    assert {each.sink for each in hub.streams()} == {fresh, past, full}


def test_one_full_stream_parks_its_other_watchers_only_when_they_have_events_w91(
    history: WatchedHistory, hub: WatchHub
) -> None:
    sink = RecordingSink(capacity=0)
    busy, quiet = hub.watch(sink, 0, b"k", b""), hub.watch(sink, 1, b"q", b"")
    write(history, hub, (b"k", b"1"))
    assert (busy.synced, quiet.synced) == (False, True)
    write(history, hub, (b"q", b"1"))
    assert quiet.synced is False
    sink.capacity = None
    hub.sink_ready(sink)
    catch_up(history, hub)
    assert [revision for revision, *_ in sink.seen(busy)] == [2]
    assert [revision for revision, *_ in sink.seen(quiet)] == [3]


def test_budget_bounds_one_call_and_work_is_reported(history: WatchedHistory, hub: WatchHub) -> None:
    for number in range(20):
        write(history, hub, (b"k", b"%d" % number))
    sink = RecordingSink()
    watcher = hub.watch(sink, 0, b"k", b"", start_revision=1)
    calls = 1
    while catch_up(history, hub, budget=3):
        calls += 1
    assert calls == 7
    assert len(sink.seen(watcher)) == 20


# --- scans --------------------------------------------------------------------------------------------------


def test_large_values_take_more_of_the_budget(history: WatchedHistory, hub: WatchHub) -> None:
    """Even if no watcher wants them. Otherwise one call reads hundreds of megabytes, and all clients wait."""
    for _ in range(4):
        write(history, hub, (b"large", bytes(1 << 20)))
    sink = RecordingSink()
    hub.watch(sink, 0, b"k", b"", start_revision=2)
    assert catch_up(history, hub, budget=500) is True
    assert hub.statistics().backlog_revisions == 3


def test_watchers_at_nearby_revisions_share_a_scan(history: WatchedHistory, hub: WatchHub) -> None:
    for number in range(50):
        write(history, hub, (b"k", b"%d" % number))
    sink = RecordingSink()
    watchers = [hub.watch(sink, number, b"k", b"", start_revision=2 + number) for number in range(50)]
    assert catch_up(history, hub, budget=51) is False, "one pass over 50 events serves all"
    for number, watcher in enumerate(watchers):
        assert [revision for revision, *_ in sink.seen(watcher)] == list(range(2 + number, 52))


def test_watchers_of_one_scan_become_synced_in_bulk(history: WatchedHistory, hub: WatchHub) -> None:
    """As after a restart. One by one, 100,000 watchers would block the event loop for half a second."""
    write(history, hub, (b"k", b"1"))
    sink = RecordingSink()
    for number in range(1000):
        hub.watch(sink, number, b"%d" % number, b"", start_revision=2)
    assert calls_during(lambda: catch_up(history, hub)) < 4 * 1000, "watchers were moved individually"
    assert hub.statistics().slow == 0


def test_long_transaction_unsyncs_only_the_affected_watchers(history: WatchedHistory, hub: WatchHub) -> None:
    spans = [(b"m", b"p"), (b"c", b"f"), (b"e", b"g"), (b"o", b"o"), (b"x", b"x")]
    letters = [bytes((octet,)) for octet in range(ord("a"), ord("z") + 1)]
    watchers = {}
    for first in letters:
        for end in (b"", b"\x00", *[letter for letter in letters if letter > first]):
            watchers[first, end] = hub.watch(RecordingSink(), len(watchers), first, end)
    history.commit([(key, b"v") for span in spans for key in set(span)])
    hub.publish_spans(history.current_revision, spans)
    for (first, end), watcher in watchers.items():
        if end == b"\x00":
            is_changed = any(last >= first for _, last in spans)
        elif end:
            is_changed = any(last >= first and begin < end for begin, last in spans)
        else:
            is_changed = any(begin <= first <= last for begin, last in spans)
        assert watcher.synced is not is_changed, (first, end)


def test_scan_from_the_start_does_not_block_one_near_the_end(
    history: WatchedHistory, hub: WatchHub, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(catchup, "REVISIONS_PER_STEP", 10)
    for number in range(200):
        write(history, hub, (b"k", b"%d" % number))
    sink = RecordingSink()
    far = hub.watch(sink, 0, b"k", b"", start_revision=1)
    near = hub.watch(sink, 1, b"k", b"", start_revision=195)
    catch_up(history, hub, budget=20)
    assert (far.synced, near.synced) == (False, True)
    catch_up(history, hub)
    assert len(sink.seen(far)) == 200
    assert len(sink.seen(near)) == 7


def test_nearby_scans_merge(history: WatchedHistory, hub: WatchHub, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(catchup, "REVISIONS_PER_STEP", 10)
    for number in range(200):
        write(history, hub, (b"k", b"%d" % number))
    sink = RecordingSink()
    starts = range(30, 20, -2)
    watchers = [hub.watch(sink, start, b"k", b"", start_revision=start) for start in starts]
    assert catch_up(history, hub, budget=300) is False, "five separate scans would read 880 events"
    for start, watcher in zip(starts, watchers, strict=True):
        assert [revision for revision, *_ in sink.seen(watcher)] == list(range(start, 202))


def test_all_watchers_are_served_when_there_are_more_than_max_scans(
    history: WatchedHistory, hub: WatchHub, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(catchup, "REVISIONS_PER_STEP", 2)
    monkeypatch.setattr(catchup, "MAX_SCANS", 2)
    for number in range(60):
        write(history, hub, (b"k", b"%d" % number))
    sink = RecordingSink()
    watchers = {start: hub.watch(sink, start, b"k", b"", start_revision=start) for start in (50, 40, 30, 20, 2)}
    cancelled = hub.watch(sink, 99, b"k", b"", start_revision=10)
    hub.cancel(cancelled)
    catch_up(history, hub)
    for start, watcher in watchers.items():
        assert [revision for revision, *_ in sink.seen(watcher)] == list(range(start, 62))
    assert sink.seen(cancelled) == []


# --- compaction ---------------------------------------------------------------------------------------------


def test_slow_watcher_overtaken_by_compaction_is_cancelled_w41(history: WatchedHistory, hub: WatchHub) -> None:
    sink = RecordingSink(capacity=0)
    watcher = hub.watch(sink, 0, b"k", b"")
    for value in (b"1", b"2", b"3"):
        write(history, hub, (b"k", value))
    history.compact(4)
    sink.capacity = None
    hub.sink_ready(sink)
    catch_up(history, hub)
    assert (sink.taken, sink.lost) == ([], [(watcher, 4)])


# --- cancellation -------------------------------------------------------------------------------------------


def test_nothing_comes_after_cancel_w30(history: WatchedHistory, hub: WatchHub) -> None:
    sink = RecordingSink(capacity=1)
    live = hub.watch(sink, 0, b"k", b"")
    parked = hub.watch(sink, 1, b"k", b"")
    write(history, hub, (b"k", b"1"))
    assert (live.synced, parked.synced) == (True, False)
    scanning = hub.watch(sink, 2, b"k", b"", start_revision=1)
    taken = list(sink.taken)
    for watcher in (live, parked, scanning):
        hub.cancel(watcher)
        hub.cancel(watcher)
    sink.capacity = None
    hub.sink_ready(sink)
    write(history, hub, (b"k", b"2"))
    catch_up(history, hub)
    assert sink.taken == taken
    assert hub.statistics() == (0, 0, 0, 1, 0)


def test_a_cancelled_stream_that_was_full_stays_full_until_it_is_ready(history: WatchedHistory, hub: WatchHub) -> None:
    sink = RecordingSink(capacity=0)
    first = hub.watch(sink, 0, b"k", b"")
    write(history, hub, (b"k", b"1"))
    hub.cancel(first)
    second = hub.watch(sink, 0, b"k", b"")
    write(history, hub, (b"k", b"2"))
    assert sink.rejections == 1
    sink.capacity = None
    hub.sink_ready(sink)
    catch_up(history, hub)
    assert sink.seen(second) == [(3, PUT, b"k", b"2")]


def test_closing_a_sink_removes_its_watchers_py04(history: WatchedHistory, hub: WatchHub) -> None:
    sink, other = RecordingSink(), RecordingSink()
    for watch_id in range(3):
        hub.watch(sink, watch_id, b"k", b"", start_revision=watch_id)
    kept = hub.watch(other, 0, b"k", b"")
    hub.sink_closed(sink)
    hub.sink_closed(sink)
    write(history, hub, (b"k", b"1"))
    assert catch_up(history, hub) is False
    assert sink.taken == []
    assert len(other.seen(kept)) == 1
    assert hub.statistics().watchers == hub.statistics().streams == 1


# --- progress -----------------------------------------------------------------------------------------------


def test_progress_only_when_all_watchers_of_the_stream_are_synced_w70_w71(
    history: WatchedHistory, hub: WatchHub
) -> None:
    sink = RecordingSink()
    assert hub.synced(sink) is None
    write(history, hub, (b"k", b"1"))
    live = hub.watch(sink, 0, b"k", b"")
    assert hub.synced(sink) == 2
    late = hub.watch(sink, 1, b"k", b"", start_revision=1)
    assert hub.synced(sink) is None
    assert (hub.watcher_synced(live), hub.watcher_synced(late)) == (2, None)
    catch_up(history, hub)
    assert hub.synced(sink) == 2
    future = hub.watch(sink, 2, b"k", b"", start_revision=9)
    assert hub.synced(sink) is None
    assert hub.watcher_synced(future) is None
    hub.cancel(future)
    assert hub.synced(sink) == 2


# --- the store changes under the hub ------------------------------------------------------------------------


def test_watchers_resume_after_a_snapshot_is_installed_w60(history: WatchedHistory, hub: WatchHub) -> None:
    write(history, hub, (b"k", b"1"))
    sink = RecordingSink()
    live = hub.watch(sink, 0, b"k", b"")
    future = hub.watch(sink, 1, b"k", b"", start_revision=4)
    beyond = hub.watch(sink, 2, b"k", b"", start_revision=9)
    for value in (b"2", b"3", b"4"):
        history.commit([(b"k", value)])
    hub.resync_all()
    assert hub.revision == 5
    assert hub.synced(sink) is None
    catch_up(history, hub)
    assert [revision for revision, *_ in sink.seen(live)] == [3, 4, 5]
    assert [revision for revision, *_ in sink.seen(future)] == [4, 5]
    assert beyond.synced


def test_large_revocation_is_delivered_in_one_batch_w59(
    history: WatchedHistory, hub: WatchHub, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(catchup, "BYTES_PER_STEP", 10)
    keys = [b"%04d" % number for number in range(300)]
    write(history, hub, *[(key, b"v") for key in keys])
    write(history, hub, *[(key, None) for key in keys])
    sink = RecordingSink()
    watcher = hub.watch(sink, 0, b"\x00", b"\x00", start_revision=3)
    while catch_up(history, hub, budget=1):
        pass
    (batch,) = sink.batches(watcher)
    assert [event.kv.key for event in parsed_events(batch)] == keys


def test_short_delete_of_large_values_is_read_in_steps_w53(
    history: WatchedHistory, hub: WatchHub, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Read in one step, the previous values would block the event loop for seconds."""
    monkeypatch.setattr(hub_module, "LIVE_PREV_BYTES", 5000)
    monkeypatch.setattr(catchup, "BYTES_PER_STEP", 5000)
    keys = [b"%04d" % number for number in range(30)]
    write(history, hub, *[(key, bytes(1000)) for key in keys])
    sink = RecordingSink()
    watcher = hub.watch(sink, 0, b"\x00", b"\x00", prev_kv=True)
    elsewhere = hub.watch(sink, 1, b"z", b"", prev_kv=True)
    reads: list[int] = []
    for name in ("encoded_kv", "encoded_kv_at"):
        read = getattr(history, name)
        monkeypatch.setattr(history, name, lambda *args, read=read: (reads.append(1), read(*args))[1])
    write(history, hub, *[(key, None) for key in keys])
    assert (len(reads), sink.taken, elsewhere.synced) == (5, [], True)
    steps = 0
    while catch_up(history, hub, budget=1):
        assert len(reads) <= 5 + 5 * (steps := steps + 1)
    (batch,) = sink.batches(watcher)
    assert [event.prev_kv.value for event in parsed_events(batch)] == [bytes(1000)] * 30


def test_a_long_revision_is_encoded_while_it_is_read(
    history: WatchedHistory, hub: WatchHub, monkeypatch: pytest.MonkeyPatch
) -> None:
    """W-55: it is one delivery. That would block the event loop if it encoded all events in one step."""
    sizes: list[int] = []

    def encode(events: Sequence[SharedEvent], variant: int) -> list[bytes]:
        sizes.append(len(events))
        return encode_events(events, variant)

    monkeypatch.setattr(catchup, "LONG_REVISION", 50)
    monkeypatch.setattr(watchers, "encode_events", encode)
    keys = [b"%04d" % number for number in range(300)]
    write(history, hub, *[(key, b"v") for key in keys])
    sink = RecordingSink()
    watcher = hub.watch(sink, 0, b"\x00", b"\x00", start_revision=2)
    while catch_up(history, hub, budget=50):
        pass
    (batch,) = sink.batches(watcher)
    assert [event.kv.key for event in parsed_events(batch)] == keys
    assert sizes == [50] * 6


@pytest.mark.sources
def test_a_revision_with_too_many_matches_arrives_whole_later(
    history: WatchedHistory, hub: WatchHub, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(hub_module, "LIVE_DELIVERIES", 1)
    sink, keys = RecordingSink(), (b"a", b"b", b"c")
    watcher = hub.watch(sink, 0, b"a", b"z")
    write(history, hub, *((key, b"v") for key in keys))
    assert sink.seen(watcher) == []
    while catch_up(history, hub):
        pass
    assert sink.seen(watcher) == [(2, PUT, key, b"v") for key in keys]


def test_a_full_sink_gets_a_long_revision_once_it_is_ready(history: WatchedHistory, hub: WatchHub) -> None:
    keys = [b"k%04d" % number for number in range(3 * catchup.LONG_REVISION)]
    write(history, hub, *((key, b"v") for key in keys))
    sink = RecordingSink(0)
    watcher = hub.watch(sink, 0, b"k", b"l", start_revision=2)
    while catch_up(history, hub, budget=10):
        pass
    assert sink.rejections == 1
    sink.capacity = None
    hub.sink_ready(sink)
    while catch_up(history, hub):
        pass
    assert sink.seen(watcher) == [(2, PUT, key, b"v") for key in keys]


def test_a_watcher_that_joins_during_a_long_revision_gets_only_later_ones(
    history: WatchedHistory, hub: WatchHub
) -> None:
    write(history, hub, *((b"k%04d" % number, b"v") for number in range(3 * catchup.LONG_REVISION)))
    write(history, hub, (b"k", b"v"))
    sink = RecordingSink()
    hub.watch(sink, 0, b"k", b"l", start_revision=2)
    catch_up(history, hub, budget=10)
    later = hub.watch(sink, 1, b"k", b"l", start_revision=3)
    while catch_up(history, hub, budget=10):
        pass
    assert sink.seen(later) == [(3, PUT, b"k", b"v")]
