from contextlib import ExitStack

import pytest

from bench.etcd import VERSION
from tests.e2e.tracing.support import Collector
from tests.support.cluster import Member
from tests.support.etcd_tools import ToolMissingError, program_of
from tests.support.processes import RAFTKV, Program


@pytest.fixture
def collector():
    collector = Collector().start()
    yield collector
    collector.stop()


@pytest.fixture
def etcd(tmp_path):
    try:
        return Program("etcd", (str(program_of(VERSION, "etcd", tmp_path)),))
    except ToolMissingError as reason:
        pytest.skip(str(reason))


@pytest.fixture
def start_member(tmp_path_factory):
    """`start_member(*flags)` starts a single-node cluster."""
    with ExitStack() as stack:

        def start(*flags, program=RAFTKV):
            member = Member(program, tmp_path_factory.mktemp("member"), "default", flags)
            stack.callback(member.stop)
            stack.callback(member.end)
            return member.start()

        yield start


@pytest.fixture
def member(start_member, collector):
    return start_member(*collector.flags, "--bcrypt-cost=4")
