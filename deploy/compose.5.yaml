# Five members: docker compose -f deploy/compose.5.yaml up
# Extends compose.yaml. Clients reach the fourth and fifth member at 127.0.0.1:42379 and :52379.
# A separate project, so that the data of a cluster with three members is not touched.
name: raftkv5

x-cluster: &cluster
  ETCD_INITIAL_CLUSTER: "node1=http://node1.peer.internal:2381,\
    node2=http://node2.peer.internal:2382,\
    node3=http://node3.peer.internal:2383,\
    node4=http://node4.peer.internal:2384,\
    node5=http://node5.peer.internal:2385"

x-endpoints: &endpoints node1:2379,node2:2379,node3:2379,node4:2379,node5:2379

services:
  node1:
    extends: {file: compose.yaml, service: node1}
    environment: *cluster

  node2:
    extends: {file: compose.yaml, service: node2}
    environment: *cluster

  node3:
    extends: {file: compose.yaml, service: node3}
    environment: *cluster

  # !override: otherwise Compose would add these lists and networks to those of node3.
  node4:
    extends: {file: compose.yaml, service: node3}
    environment:
      <<: *cluster
      ETCD_NAME: node4
      ETCD_ADVERTISE_CLIENT_URLS: http://${RAFTKV_ADDRESS_4:-127.0.0.1:${RAFTKV_PORT_4:-42379}}
      ETCD_INITIAL_ADVERTISE_PEER_URLS: http://node4.peer.internal:2384
    volumes: ["data4:/var/lib/raftkv"]
    ports: !override ["127.0.0.1:${RAFTKV_PORT_4:-42379}:2379"]
    networks: !override
      clients:
      links4: {aliases: [node4.self.internal]}

  node5:
    extends: {file: compose.yaml, service: node3}
    environment:
      <<: *cluster
      ETCD_NAME: node5
      ETCD_ADVERTISE_CLIENT_URLS: http://${RAFTKV_ADDRESS_5:-127.0.0.1:${RAFTKV_PORT_5:-52379}}
      ETCD_INITIAL_ADVERTISE_PEER_URLS: http://node5.peer.internal:2385
    volumes: ["data5:/var/lib/raftkv"]
    ports: !override ["127.0.0.1:${RAFTKV_PORT_5:-52379}:2379"]
    networks: !override
      clients:
      links5: {aliases: [node5.self.internal]}

  toxiproxy:
    extends: {file: compose.yaml, service: toxiproxy}
    volumes: ["./toxiproxy/links.5.json:/etc/toxiproxy/links.json:ro,z"]
    networks:
      links1: {aliases: [node4.peer.internal, node5.peer.internal]}
      links2: {aliases: [node4.peer.internal, node5.peer.internal]}
      links3: {aliases: [node4.peer.internal, node5.peer.internal]}
      links4:
        aliases: [from-node4.internal, node1.peer.internal, node2.peer.internal, node3.peer.internal, node5.peer.internal]
      links5:
        aliases: [from-node5.internal, node1.peer.internal, node2.peer.internal, node3.peer.internal, node4.peer.internal]

  continuous-backup:
    extends: {file: compose.yaml, service: continuous-backup}
    environment: {ETCDCTL_ENDPOINTS: *endpoints}

  client-link:
    extends: {file: compose.yaml, service: client-link}
    environment: {MEMBERS: *endpoints}

  prometheus:
    extends: {file: compose.yaml, service: prometheus}
    volumes: ["./prometheus/targets/members.5.yaml:/etc/prometheus-targets/members.yaml:ro,z"]

  grafana:
    extends: {file: compose.yaml, service: grafana}

networks:
  clients:
  links1:
  links2:
  links3:
  links4:
  links5:

volumes:
  data1:
  data2:
  data3:
  data4:
  data5:
  continuous-backup:
  prometheus:
  grafana:
