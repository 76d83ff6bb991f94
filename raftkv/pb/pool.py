"""The descriptor pool that holds raftkv's messages and nothing else.

Generated code normally registers in the process-wide pool, where a second etcd client with the same message names would
clash. A private pool lets raftkv coexist with any of them.
"""

from google.protobuf.descriptor_pool import DescriptorPool

POOL = DescriptorPool()
