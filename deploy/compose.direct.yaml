# Three members without Toxiproxy, for a machine that cannot pull its image. The members reach each other directly:
#   docker compose -f deploy/compose.yaml -f deploy/compose.direct.yaml up
# Project and peer URLs are those of compose.yaml, so the same data works with and without this file.

services:
  # Each member listens on the port of its peer URL. For node1 that is the default port of the probes, so those move.
  node1:
    depends_on: !override {}
    environment:
      ETCD_LISTEN_PEER_URLS: http://0.0.0.0:2381
      ETCD_LISTEN_METRICS_URLS: http://0.0.0.0:2380
    networks: !override
      clients: {aliases: [node1.peer.internal]}

  node2:
    depends_on: !override {}
    environment:
      ETCD_LISTEN_PEER_URLS: http://0.0.0.0:2382
    networks: !override
      clients: {aliases: [node2.peer.internal]}

  node3:
    depends_on: !override {}
    environment:
      ETCD_LISTEN_PEER_URLS: http://0.0.0.0:2383
    networks: !override
      clients: {aliases: [node3.peer.internal]}

  toxiproxy:
    profiles: [toxiproxy]

  prometheus:
    volumes: ["./prometheus/targets/members.direct.yaml:/etc/prometheus-targets/members.yaml:ro,z"]
