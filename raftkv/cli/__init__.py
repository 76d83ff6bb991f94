"""The command line.

`main` runs a command line, and `drop_in` does so under the names of etcd's programs. `commands/tables` declares every
command and `commands` implements them. `framework` parses flags, prints help and connects to a cluster; `output`
formats results. A command's module is imported only when the command runs, which keeps startup fast.
"""
