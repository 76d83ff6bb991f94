"""etcd's Go client closes its watches if a login fails, unless the code is UNAVAILABLE and the text is not etcd's."""

import pytest

from raftkv.api.errors import AUTH_FAILED, for_login, status_of
from raftkv.rpc.codes import Code
from raftkv.server import errors
from raftkv.state.auth.errors import AuthFailed

TRANSIENT = (errors.Stopped, errors.LeaderChanged, errors.RequestTimedOut, errors.TooManyRequests, errors.ProposalLost)


@pytest.mark.parametrize("error", TRANSIENT)
def test_transient_failure_is_one_that_the_client_retries(error: type[Exception]) -> None:
    status = status_of(error())
    assert for_login(status) == (Code.UNAVAILABLE, f"{status.text}; retry the login")


def test_wrong_password_is_final() -> None:
    assert for_login(status_of(AuthFailed())) == AUTH_FAILED
