"""The replicated state machine: keys, leases, users and members, and how committed entries change them."""
