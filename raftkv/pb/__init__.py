"""Generated protobuf messages of the etcd v3 API (`make proto` writes the `_pb2` modules from protos/).

`responses` and `splice` assemble messages from pre-encoded bytes.
"""
