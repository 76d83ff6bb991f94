"""The methods of raftkvpb.Inspect, and which of them peers may call."""

from __future__ import annotations

from functools import partial
from typing import TYPE_CHECKING, Final

from raftkv.api.inspect.authors import AUTHORS, Authors
from raftkv.api.inspect.cluster import REPORT, ClusterCheck, MetricsExcerpt
from raftkv.api.inspect.keys import Keys
from raftkv.api.inspect.listing import Listing
from raftkv.api.inspect.relay import Relay
from raftkv.api.inspect.requests import Requests
from raftkv.api.inspect.samples import samples
from raftkv.api.inspect.settings import settings
from raftkv.api.inspect.usage import usage
from raftkv.api.inspect.watchers import watchers
from raftkv.pb import inspect_pb2

if TYPE_CHECKING:
    from raftkv.api.context import ApiContext, Handlers

_SAMPLES: Final = "Samples"
_WATCHERS: Final = "Watchers"
_REQUESTS: Final = "Requests"


class Inspect:
    def __init__(self, context: ApiContext, metrics: MetricsExcerpt) -> None:
        node = context.node
        relay = Relay(node.member_id, node.peer_manager.links, node.peer_service.is_repairing)
        cluster = ClusterCheck(context, relay, metrics)
        own_samples, own_watchers = partial(samples, context), partial(watchers, context)
        requests = Requests(context).requests
        authors = Authors(context, relay)
        keys = Keys(context)
        listing = Listing(context)
        relay.serve(
            {
                REPORT: (inspect_pb2.ClusterRequest.FromString, cluster.report),
                _SAMPLES: (inspect_pb2.SamplesRequest.FromString, own_samples),
                _WATCHERS: (inspect_pb2.WatchersRequest.FromString, own_watchers),
                _REQUESTS: (inspect_pb2.RequestsRequest.FromString, requests),
                AUTHORS: (inspect_pb2.AuthorsRequest.FromString, authors.own_authors),
            }
        )
        self.on_peer_request: Final = relay.on_asked
        self.handlers: Final[Handlers] = {
            "raftkvpb.Inspect/Cluster": cluster.cluster,
            "raftkvpb.Inspect/Samples": relay.relayed(_SAMPLES, own_samples),
            "raftkvpb.Inspect/Settings": partial(settings, context),
            "raftkvpb.Inspect/Usage": partial(usage, context),
            "raftkvpb.Inspect/Watchers": relay.relayed(_WATCHERS, own_watchers),
            "raftkvpb.Inspect/Requests": relay.relayed(_REQUESTS, requests),
            "raftkvpb.Inspect/Authors": authors.authors,
            "raftkvpb.Inspect/Children": listing.children,
            "raftkvpb.Inspect/Find": listing.find,
            "raftkvpb.Inspect/Changes": keys.changes,
            "raftkvpb.Inspect/Value": keys.value,
        }
