"""raftkv.state.membership: the members of the cluster, and the ids of removed members.

Log entries change the members, with the same result on every member. Raft has its own list of voters and learners;
`raftkv.state.apply` changes both together. `checks` has the checks that the leader runs before it proposes a change.
"""
