"""The parts of cluster.sh and restore.sh that parse, decide or change data.

The scripts pass each module to the Python of the members' image as `python3 -c TEXT`. That image may be of any release,
so a module imports only the standard library, and no other module.
"""
