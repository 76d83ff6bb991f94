"""Runs in a pod: puts one new key after the other, and prints the time and key of each acknowledged write."""

import itertools
import os
import sys
import time

from raftkv.client import Client, EtcdError

PUT_EXPIRES_S = 3
tls = {"ca": "ETCDCTL_CACERT", "cert": "ETCDCTL_CERT", "key": "ETCDCTL_KEY"}
with Client(
    sys.argv[1], timeout=PUT_EXPIRES_S, **{name: os.environ.get(variable) for name, variable in tls.items()}
) as client:
    for number in itertools.count():
        key = f"written/{number}"
        try:
            client.put(key, "value")
        except EtcdError as error:
            print("failed", time.monotonic(), repr(error), flush=True)
        else:
            print("acknowledged", time.monotonic(), key, flush=True)
        time.sleep(0.1)
