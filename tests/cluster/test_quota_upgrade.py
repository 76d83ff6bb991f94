"""Quotas in a cluster with members of a release that has none."""

import pytest

from raftkv.client import Refused
from tests.cluster.conftest import NewCluster
from tests.support.endpoints import client_of
from tests.support.old_releases import FORMAT_2, Releases
from tests.support.processes import RAFTKV
from tests.support.quotas import quotas_of, set_quota
from tests.support.waiting import wait_until

pytestmark = pytest.mark.slow


def test_quotas_wait_for_the_last_upgrade_and_stop_an_older_member(new_cluster: NewCluster, releases: Releases) -> None:
    cluster = new_cluster(3, program=releases(FORMAT_2)).start()
    *first, last = (*cluster.followers(), cluster.leader())
    for member in first:
        member.terminate()
        member.program = RAFTKV
        cluster.restart(member)
    cluster.let_lead(first[0])
    with client_of([first[0].endpoint], 30) as client:
        with pytest.raises(Refused, match="not all members support quotas"):
            set_quota(client, b"t/", max_keys=2)
        last.terminate()
        last.program = RAFTKV
        cluster.restart(last)

        def is_set() -> bool:
            try:
                set_quota(client, b"t/", max_keys=2)
            except Refused:
                return False
            return True

        wait_until("the cluster version has risen", is_set, 60)
        client.put("t/1", "v")
        cluster.wait_same_hash()

        last.wait_converted()
        last.terminate()
        client.put("t/2", "v")
        with pytest.raises(Refused, match="quota exceeded"):
            client.put("t/3", "v")
        last.program = releases(FORMAT_2)
        last.spawn()
        assert last.wait_exit(60) != 0
        assert "start the raftkv version that wrote it" in last.log_text()

        last.program = RAFTKV
        cluster.restart(last)
        cluster.wait_same_hash()
        with client_of([last.endpoint], 30) as other:
            assert [each.used_keys for each in quotas_of(other)] == [2]
