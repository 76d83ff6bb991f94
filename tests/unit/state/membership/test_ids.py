"""Ids that the members of a new cluster compute independently: CL-04, CL-05."""

from raftkv.state.membership.ids import added_member_id, cluster_id, member_id, replaces_voter, successor_id, token_id

TOKEN = "etcd-cluster"


def test_ids_of_a_single_default_member_are_the_same_as_in_etcd() -> None:
    """etcd logs these ids when it is started without any flag."""
    own = member_id(["http://localhost:2380"], TOKEN)
    assert f"{own:x}" == "8e9e05c52164694d"
    assert f"{cluster_id([own]):x}" == "cdf818194e3a8c32"


def test_order_of_urls_and_members_does_not_matter() -> None:
    assert member_id(["http://a:1", "http://b:1"], TOKEN) == member_id(["http://b:1", "http://a:1"], TOKEN)
    assert cluster_id([1, 2**64 - 1, 7]) == cluster_id([7, 1, 2**64 - 1])


def test_token_changes_the_ids() -> None:
    urls = ["http://localhost:2380"]
    assert member_id(urls, TOKEN) != member_id(urls, "other")


def test_id_of_an_added_member_depends_on_the_time() -> None:
    """CL-04: printf 'http://10.0.0.1:2380http://10.0.0.9:23801700000000' | sha1sum."""
    urls = ["http://10.0.0.9:2380", "http://10.0.0.1:2380"]
    assert f"{added_member_id(urls, 1_700_000_000):016x}" == "96fcebf4b5eb21bc"
    assert added_member_id(urls, 1_700_000_000) == added_member_id(sorted(urls), 1_700_000_000)
    assert added_member_id(urls, 1_700_000_000) != added_member_id(urls, 1_700_000_001)


def test_id_of_a_successor_is_the_same_in_every_release() -> None:
    r"""Each member computes it: printf '\0\0\0\0\0\0\0\7voter' | sha1sum."""
    assert f"{successor_id(7):016x}" == "f482bebf3a781db1"
    assert f"{successor_id(7, is_learner=True):016x}" == "ee471654133279f7"


def test_only_the_successor_of_a_removed_voter_replaces_one() -> None:
    assert replaces_voter(successor_id(7), [3, 7])
    assert not replaces_voter(successor_id(7), [3])
    assert not replaces_voter(successor_id(7, is_learner=True), [3, 7])


def test_token_ids_tell_clusters_apart() -> None:
    assert token_id(TOKEN) != token_id("other")
