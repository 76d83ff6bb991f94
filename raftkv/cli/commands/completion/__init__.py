"""Completion in bash, zsh and fish.

`command` prints the script for a shell. At each Tab the script runs `raftkv __complete`; then `candidates` finds what
may come next. `stored` asks the server for keys and ids.
"""
