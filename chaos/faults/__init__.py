"""The faults and administrative operations of a run, and their schedule."""
