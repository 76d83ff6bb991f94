"""Watches: each watcher gets the events of its keys, all of them, in order and once.

hub              every watcher, and its transitions between synced, catching up, and parked
catchup          reads past events from the store for unsynced watchers
watchers         sets of watchers at the same revision, and delivery to them
events           the encoding of events for watchers
range_index      finds the ranges that hold a key; interval_tree is for those that are neither key nor prefix
"""
