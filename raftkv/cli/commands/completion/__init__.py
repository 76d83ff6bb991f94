"""Shell completion for bash, zsh and fish.

On each Tab, a script from `scripts` runs `raftkv __complete` (`shells`). `candidates` finds the possible next words,
and `stored` fetches keys and ids from the server.
"""
