"""Generated protobuf messages of the etcd v3 API (`make proto` writes the `_pb2` modules from protos/).

`responses` and `splice` join messages from bytes that are encoded already. Everything above may import it.
"""
