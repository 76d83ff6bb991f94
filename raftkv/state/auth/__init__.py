"""raftkv.state.auth: users, roles and their permissions.

Log entries change them, with the same result on every member. The server hashes passwords and identifies users, because
that needs time and random numbers.
"""
