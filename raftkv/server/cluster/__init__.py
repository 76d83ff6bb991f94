"""This member in its cluster: membership, leadership, and requests between peers."""
