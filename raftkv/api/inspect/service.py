"""The methods of raftkvpb.Inspect, and which of them peers may call."""

from __future__ import annotations

from functools import partial
from typing import TYPE_CHECKING, Final

from raftkv.api.http.member_page import describe
from raftkv.api.inspect.authors import AUTHORS, Authors
from raftkv.api.inspect.cluster import REPORT, ClusterCheck, MetricsExcerpt
from raftkv.api.inspect.keys import Keys
from raftkv.api.inspect.listing import Listing
from raftkv.api.inspect.relay import Relay
from raftkv.api.inspect.requests import Requests
from raftkv.api.inspect.samples import RecentSamples
from raftkv.api.inspect.settings import Settings
from raftkv.api.inspect.usage import Usage
from raftkv.api.inspect.watchers import Watchers
from raftkv.pb import inspect_pb2

if TYPE_CHECKING:
    from collections.abc import Callable

    from raftkv.api.context import ApiContext, Handlers
    from raftkv.server import Node

_SAMPLES: Final = "Samples"
_WATCHERS: Final = "Watchers"
_REQUESTS: Final = "Requests"


class Inspect:
    def __init__(self, context: ApiContext, node: Node, status: Callable[[], bytes], metrics: MetricsExcerpt) -> None:
        """`status`: returns the response of Maintenance.Status."""
        own_id, members, scheduler = node.member_id, node.members, node.scheduler
        relay = Relay(own_id, node.peer_manager.links, node.peer_service.is_repairing)
        settings = Settings(context, node.config.shared)
        cluster = ClusterCheck(
            context,
            own_id,
            node.cluster_id,
            members,
            relay,
            status,
            partial(describe, node),
            settings.redacted_response,
            metrics,
            node.events,
        )
        samples = RecentSamples(context, node.samples, scheduler).samples
        watchers = Watchers(context, node.hub, scheduler).watchers
        requests = Requests(context, context.traffic, node.loop, scheduler).requests
        authors = Authors(context, own_id, members, relay, node.config.audit, node.spawn)
        keys = Keys(context, node.store, node.backend, scheduler, node.loop)
        listing = Listing(context, node.store, node.backend, scheduler)
        relay.serve(
            {
                REPORT: (inspect_pb2.ClusterRequest.FromString, cluster.report),
                _SAMPLES: (inspect_pb2.SamplesRequest.FromString, samples),
                _WATCHERS: (inspect_pb2.WatchersRequest.FromString, watchers),
                _REQUESTS: (inspect_pb2.RequestsRequest.FromString, requests),
                AUTHORS: (inspect_pb2.AuthorsRequest.FromString, authors.own_authors),
            }
        )
        self.on_peer_request: Final = relay.on_asked
        self.handlers: Final[Handlers] = {
            "raftkvpb.Inspect/Cluster": cluster.cluster,
            "raftkvpb.Inspect/Samples": relay.relayed(_SAMPLES, samples),
            "raftkvpb.Inspect/Settings": settings.settings,
            "raftkvpb.Inspect/Usage": Usage(context, node.store, node.backend, scheduler).usage,
            "raftkvpb.Inspect/Watchers": relay.relayed(_WATCHERS, watchers),
            "raftkvpb.Inspect/Requests": relay.relayed(_REQUESTS, requests),
            "raftkvpb.Inspect/Authors": authors.authors,
            "raftkvpb.Inspect/Children": listing.children,
            "raftkvpb.Inspect/Find": listing.find,
            "raftkvpb.Inspect/Changes": keys.changes,
            "raftkvpb.Inspect/Value": keys.value,
        }
