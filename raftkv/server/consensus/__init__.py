"""The path of a request through the Raft log: propose, persist, commit, apply, respond."""
