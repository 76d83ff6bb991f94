"""Runs in a pod: puts one new key after the other, and prints the time and key of each acknowledged write."""

import itertools
import time

from raftkv.client import Client, EtcdError

PUT_EXPIRES_S = 3
with Client.from_env(timeout=PUT_EXPIRES_S) as client:
    for number in itertools.count():
        key = f"written/{number}"
        try:
            client.put(key, "value")
        except EtcdError as error:
            print("failed", time.monotonic(), repr(error), flush=True)
        else:
            print("acknowledged", time.monotonic(), key, flush=True)
        time.sleep(0.1)
