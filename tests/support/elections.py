"""Election settings for test clusters.

With the default timeout of one second, a busy machine can stall a leader for long enough to cause an election, which
fails the requests in flight. Tests that are not about failover therefore use a longer timeout.
"""

from typing import Final

STABLE_LEADER: Final = "--election-timeout=5000"
STABLE_MIN_TTL_S: Final = 8
"""The shortest lease that such a cluster grants: 1.5 election timeouts, rounded up."""
