"""Plays the same faults on raftkv and on etcd, and compares how available each of them stays.

Both clusters run side by side, with their default settings and behind one Toxiproxy, so they get each fault at the same
moment and share the machine's noise. `faults` has the schedule, `load` the clients, and `results` the verdict.
"""
