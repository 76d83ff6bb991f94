"""The loop of a Patroni primary, without PostgreSQL: `/usr/bin/python3 patroni_leader.py ENDPOINT...`.

It takes the leader key through the first member and prints a line. Once it has read one, it renews the key three times.
Patroni demotes its primary if that fails.
"""

import sys
import time

from patroni.dcs.etcd3 import Etcd3

times = {"ttl": 600, "loop_wait": 0, "retry_timeout": 15}
store = Etcd3({"scope": "db", "name": "primary", "namespace": "/service/", "hosts": sys.argv[1:], **times})
store._client.set_base_uri(f"http://{sys.argv[1]}")  # it would choose at random
assert store.attempt_to_acquire_leader()
print("ready", flush=True)
input()
for _ in range(3):
    while not (leader := store.get_cluster().leader):  # it reads serializably, perhaps from a follower that lags
        time.sleep(0.05)
    assert leader.name == "primary"
    assert store.update_leader(None)
