"""`raftkv member replace` takes a rejected step for done only if the lost member has taken it first."""

from unittest.mock import Mock

import pytest

from raftkv.client import EtcdError
from raftkv.config.urls import Url
from raftkv.tools.replace.plan import Plan
from raftkv.tools.replace.replacement import swap_members
from tests.support.health_views import down

PLAN = Plan(None, down(9), None, "n9", Url.parse("http://new.test:2380"))


def test_no_member_is_added_if_the_removal_is_rejected() -> None:
    client = Mock()
    client.members.remove.side_effect = EtcdError("etcdserver: permission denied")
    with pytest.raises(EtcdError, match="permission denied"):
        swap_members(client, PLAN, print)
    client.members.add.assert_not_called()


def test_another_learner_is_not_taken_for_the_new_member() -> None:
    """It would be promoted next."""
    client = Mock()
    client.members.add.side_effect = EtcdError("etcdserver: too many learner members in cluster")
    client.members.list.return_value = [Mock(peer_urls=["http://other.test:2380"], is_learner=True)]
    with pytest.raises(EtcdError, match="too many learner"):
        swap_members(client, PLAN, print)
