"""The client API: etcd's gRPC services, the JSON gateway, and the HTTP endpoints.

`services` builds the gRPC services. `methods` lists in one table the checks that a call must pass before it reaches
them, and `admission` runs those checks.
"""
