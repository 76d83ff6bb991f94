"""The network between members: connections, the gRPC service on the peer URLs, and snapshot transfers.

It checks the identity of every member that connects. Messages may be lost: sending never blocks, and a message that
cannot be sent now is dropped and reported. What a message means is decided by the Raft core.
"""
