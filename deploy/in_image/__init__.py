"""The parts of cluster.sh and restore.sh that run in a member's container.

The scripts pass their text as an argument, because a container may be unable to read the checkout. So a module imports
only the standard library.
"""
