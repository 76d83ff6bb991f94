"""Watches: each watcher gets the events of its keys, all of them, in order and once.

hub              every watcher, and the moves between live, catching up, and waiting for room
catchup          reads past events from the store for watchers that are behind
watchers         watchers that stand at the same revision, and the delivery to them
events           an event in the bytes that watchers get
range_index      finds the ranges that hold a key; interval_tree is for those that are neither key nor prefix
"""

from raftkv.state.mvcc.watch.catchup import History
from raftkv.state.mvcc.watch.events import EventBatch, RevisionEvents
from raftkv.state.mvcc.watch.hub import WatchHub, WatchStartError, WatchStatistics
from raftkv.state.mvcc.watch.range_index import WatchRangeEmptyError, watch_interval
from raftkv.state.mvcc.watch.watchers import Sink, Watcher

__all__ = [
    "EventBatch",
    "History",
    "RevisionEvents",
    "Sink",
    "WatchHub",
    "WatchRangeEmptyError",
    "WatchStartError",
    "WatchStatistics",
    "Watcher",
    "watch_interval",
]
