"""The framework that all commands share: declaration, flag parsing, dispatch, help, connections and errors.

It is not built on click or argparse because importing click takes about 30 ms of CPU, and neither implements the flag
syntax of etcd and etcdctl.
"""
