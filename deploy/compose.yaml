# Three members, every link between them through Toxiproxy:
#   docker compose up
# The same with Prometheus and Grafana:
#   docker compose --profile monitoring up
# Two more services, each of which starts when it is named:
#   docker compose up continuous-backup client-link
# The compose.yaml at the top of the checkout includes this file, so `-f deploy/compose.yaml` is the same cluster.
# Variables belong in deploy/.env, which applies to both. With -f, Compose does not read the .env at the top, into which
# `cluster.sh up` writes its cluster.
# deploy/cluster.sh runs these commands, and cuts and delays the links.
# Clients: 127.0.0.1:2379, :22379 and :32379. Toxiproxy's API :8474, Prometheus :9090, Grafana :3000. All on this machine
# only; change them with RAFTKV_PORT_1 and the other variables below. See also docs/operations/containers.md.
#
# Members advertise addresses that work on this machine. For clients in containers that ask members for their addresses, set
# RAFTKV_ADDRESS_1=node1:2379 and so on.
#
# How the links work: each member has its own network, `links1` for node1, with only Toxiproxy in it. In that network the
# host names of the other members' peer URLs lead to Toxiproxy, so all connections of node1 to other members go through the
# proxy. toxiproxy/links.3.json has the proxies, one for each ordered pair of members.
name: raftkv

# Compose records the files that a project was started with, but not the variables. With these labels, cluster.sh and
# restore.sh can take over a cluster that a plain `docker compose` has started.
x-variables: &variables
  raftkv.variable.RAFTKV_PORT_1: ${RAFTKV_PORT_1:-}
  raftkv.variable.RAFTKV_PORT_2: ${RAFTKV_PORT_2:-}
  raftkv.variable.RAFTKV_PORT_3: ${RAFTKV_PORT_3:-}
  raftkv.variable.RAFTKV_PORT_4: ${RAFTKV_PORT_4:-}
  raftkv.variable.RAFTKV_PORT_5: ${RAFTKV_PORT_5:-}
  raftkv.variable.RAFTKV_ADDRESS_1: ${RAFTKV_ADDRESS_1:-}
  raftkv.variable.RAFTKV_ADDRESS_2: ${RAFTKV_ADDRESS_2:-}
  raftkv.variable.RAFTKV_ADDRESS_3: ${RAFTKV_ADDRESS_3:-}
  raftkv.variable.RAFTKV_ADDRESS_4: ${RAFTKV_ADDRESS_4:-}
  raftkv.variable.RAFTKV_ADDRESS_5: ${RAFTKV_ADDRESS_5:-}
  raftkv.variable.RAFTKV_TOXIPROXY_PORT: ${RAFTKV_TOXIPROXY_PORT:-}
  raftkv.variable.RAFTKV_SETTINGS: ${RAFTKV_SETTINGS:-}
  raftkv.variable.RAFTKV_REPLACE_LOST_MEMBER: ${RAFTKV_REPLACE_LOST_MEMBER:-}
  raftkv.variable.RAFTKV_ROOT_PASSWORD_FILE: ${RAFTKV_ROOT_PASSWORD_FILE:-}

# With this variable, the cluster requires a login. It is the absolute path of a file with root's password, which the
# members' user (10001) must be able to read. The option z labels a file for SELinux, which must not happen to /dev/null.
x-root-password: &root-password
  "${RAFTKV_ROOT_PASSWORD_FILE:-/dev/null}:/run/raftkv-root/password:ro${RAFTKV_ROOT_PASSWORD_FILE:+,z}"

# By default Docker lets a container's log grow until the disk is full.
x-logging: &logging
  driver: json-file
  options: {max-size: 20m, max-file: "5"}

x-raftkv: &raftkv
  logging: *logging
  # This image is in no registry. Only node1 builds it: Compose labels an image with the service that it was built for, so
  # three builds would be three different images, and each `up --build` would replace all members at once.
  image: raftkv:local${MYPYC_OPT_LEVEL:-} # so that the unoptimized build of a CI run has another tag
  pull_policy: never
  # A member that was removed from the cluster exits with code 0, and Docker would start it again: stop or delete it.
  restart: unless-stopped
  # Process 1 gets no SIGTERM until it has a handler. With an init as process 1, a member also stops while Python is still
  # starting.
  init: true
  read_only: true
  cap_drop: [ALL]
  security_opt: ["no-new-privileges:true"]
  # If the password's file was deleted, Docker mounts a directory instead, which fails on the former mount point.
  tmpfs: [/run/raftkv-root]

x-node: &node
  <<: *raftkv
  labels: *variables
  stop_grace_period: 30s
  env_file:
    # Your own settings, as lines such as ETCD_ELECTION_TIMEOUT=2000. Those under `environment` take precedence.
    - {path: "${RAFTKV_SETTINGS:-members.env}", required: false}
    # Without the variable this names no file. Under `environment`, its empty value would override your own setting.
    - {path: "root-password.${RAFTKV_ROOT_PASSWORD_FILE:+env}", required: false}
  depends_on:
    toxiproxy: {condition: service_healthy}
  # Ready: the member has a leader and serves reads. The image's own check only tests liveness.
  healthcheck:
    test: ["CMD", "python3", "-I", "-S", "/opt/raftkv/share/healthcheck.py", "/readyz"]
    interval: 5s
    timeout: 10s
    start_period: 90s
    retries: 3

x-cluster: &cluster
  ETCD_INITIAL_CLUSTER: "node1=http://node1.peer.internal:2381,\
    node2=http://node2.peer.internal:2382,\
    node3=http://node3.peer.internal:2383"
  ETCD_INITIAL_CLUSTER_TOKEN: raftkv-compose
  # `false` lets a new cluster start without all of its members.
  ETCD_REPLACE_LOST_MEMBER: "${RAFTKV_REPLACE_LOST_MEMBER:-}"
  # `existing` for a member that joins without data, after `raftkv member replace`.
  ETCD_INITIAL_CLUSTER_STATE: "${RAFTKV_CLUSTER_STATE:-}"
  # Near the quota, a cluster that was created with this compacts its oldest history.
  ETCD_INITIAL_AUTO_COMPACTION_ON_QUOTA: "true"
  # For `docker compose exec node1 raftkv ...`: the advertised client URLs lead to the members only on the host.
  RAFTKV_MEMBER_URL: http://{name}:2379
  # So that a member stops if it does not get a password that was asked for: under a guessed name, or with an override of
  # `env_file`. Under their own names, empty values would hide those of members.env.
  RAFTKV_COMPOSE_VARIABLES: "${RAFTKV_ROOT_PASSWORD_FILE:+RAFTKV_ROOT_PASSWORD_FILE=set }\
    ${RAFTKV_ROOT_PASSWORD:+RAFTKV_ROOT_PASSWORD=set }\
    ${RAFTKV_INITIAL_ROOT_PASSWORD_FILE:+RAFTKV_INITIAL_ROOT_PASSWORD_FILE=set }\
    ${RAFTKV_INITIAL_ROOT_PASSWORD:+RAFTKV_INITIAL_ROOT_PASSWORD=set }\
    ${ETCD_ROOT_PASSWORD_FILE:+ETCD_ROOT_PASSWORD_FILE=set }\
    ${ETCD_ROOT_PASSWORD:+ETCD_ROOT_PASSWORD=set }\
    ${ETCD_INITIAL_ROOT_PASSWORD_FILE:+ETCD_INITIAL_ROOT_PASSWORD_FILE=set }\
    ${ETCD_INITIAL_ROOT_PASSWORD:+ETCD_INITIAL_ROOT_PASSWORD=set }"
  # So that `raftkv status` suggests Compose commands.
  RAFTKV_SUPERVISOR: compose:${COMPOSE_PROJECT_NAME:-raftkv}

# For services that mount files of the checkout. Under a umask such as 027 only the owner may read those, whose id is not
# known here. So they run as root, with the one capability that overrides file modes; the mounts are read-only.
# Their option z labels the files for SELinux.
x-reads-checkout: &reads-checkout
  user: "0:0"
  cap_drop: [ALL]
  cap_add: [DAC_OVERRIDE]
  security_opt: ["no-new-privileges:true"]

services:
  node1:
    <<: *node
    build:
      context: ..
      dockerfile: deploy/Dockerfile
      args:
        BASE: ${RAFTKV_BASE:-python:3.15-slim-bookworm}
        RAFTKV_COMPILED: "${RAFTKV_COMPILED:-1}"
        MYPYC_OPT_LEVEL: "${MYPYC_OPT_LEVEL:-}"
    environment:
      <<: *cluster
      ETCD_NAME: node1
      ETCD_ADVERTISE_CLIENT_URLS: http://${RAFTKV_ADDRESS_1:-127.0.0.1:${RAFTKV_PORT_1:-2379}}
      ETCD_INITIAL_ADVERTISE_PEER_URLS: http://node1.peer.internal:2381
    volumes: ["data1:/var/lib/raftkv", *root-password]
    ports: ["127.0.0.1:${RAFTKV_PORT_1:-2379}:2379"]
    networks:
      clients:
      links1: {aliases: [node1.self.internal]}

  node2:
    <<: *node
    environment:
      <<: *cluster
      ETCD_NAME: node2
      ETCD_ADVERTISE_CLIENT_URLS: http://${RAFTKV_ADDRESS_2:-127.0.0.1:${RAFTKV_PORT_2:-22379}}
      ETCD_INITIAL_ADVERTISE_PEER_URLS: http://node2.peer.internal:2382
    volumes: ["data2:/var/lib/raftkv", *root-password]
    ports: ["127.0.0.1:${RAFTKV_PORT_2:-22379}:2379"]
    networks:
      clients:
      links2: {aliases: [node2.self.internal]}

  node3:
    <<: *node
    environment:
      <<: *cluster
      ETCD_NAME: node3
      ETCD_ADVERTISE_CLIENT_URLS: http://${RAFTKV_ADDRESS_3:-127.0.0.1:${RAFTKV_PORT_3:-32379}}
      ETCD_INITIAL_ADVERTISE_PEER_URLS: http://node3.peer.internal:2383
    volumes: ["data3:/var/lib/raftkv", *root-password]
    ports: ["127.0.0.1:${RAFTKV_PORT_3:-32379}:2379"]
    networks:
      clients:
      links3: {aliases: [node3.self.internal]}

  toxiproxy:
    <<: *reads-checkout
    image: ghcr.io/shopify/toxiproxy:2.12.0
    labels: *variables
    logging: *logging
    command: ["-host=0.0.0.0", "-config=/etc/toxiproxy/links.json"]
    # With the level `debug` every health check would write a line.
    environment: {LOG_LEVEL: info}
    restart: unless-stopped
    read_only: true
    volumes: ["./toxiproxy/links.3.json:/etc/toxiproxy/links.json:ro,z"]
    ports: ["127.0.0.1:${RAFTKV_TOXIPROXY_PORT:-8474}:8474"]
    networks:
      # Not `clients`: through the API, an application could redirect the members' traffic to itself.
      links1: {aliases: [from-node1.internal, node2.peer.internal, node3.peer.internal]}
      links2: {aliases: [from-node2.internal, node1.peer.internal, node3.peer.internal]}
      links3: {aliases: [from-node3.internal, node1.peer.internal, node2.peer.internal]}
    healthcheck:
      # Toxiproxy also runs if it could not load its proxies.
      test: ["CMD", "/toxiproxy-cli", "inspect", "node3-node2"]
      interval: 2s
      timeout: 10s
      retries: 10

  continuous-backup:
    <<: *raftkv
    profiles: [continuous-backup]
    command: >-
      backup run /var/lib/raftkv --work-dir=/var/lib/raftkv --listen-metrics=0.0.0.0:2389
      ${RAFTKV_ROOT_PASSWORD_FILE:+--user=root --password-file=/run/raftkv-root/password}
    environment:
      ETCDCTL_ENDPOINTS: node1:2379,node2:2379,node3:2379
    volumes: ["continuous-backup:/var/lib/raftkv", *root-password]
    networks: [clients]
    healthcheck:
      test: ["CMD", "python3", "-I", "-S", "/opt/raftkv/share/healthcheck.py", "--backup", "2389"]
      interval: 5s
      timeout: 10s
      start_period: 90s
      retries: 3

  # The first port controls the link, and the next ones lead to the members. They are the same inside and outside, so that
  # the link names the endpoints that work on the host.
  client-link:
    <<: *raftkv
    profiles: [client-link]
    labels: {raftkv.variable.RAFTKV_LINK_PORTS: "${RAFTKV_LINK_PORTS:-}"}
    entrypoint: [sh, -c, 'exec raftkv link serve "$$MEMBERS" --address="0.0.0.0:$${PORTS%-*}" --host-whitelist=client-link']
    environment:
      MEMBERS: node1:2379,node2:2379,node3:2379
      PORTS: ${RAFTKV_LINK_PORTS:-2470-2475}
    tmpfs: [/var/lib/raftkv] # or each container would leave an anonymous volume
    ports: ["127.0.0.1:${RAFTKV_LINK_PORTS:-2470-2475}:${RAFTKV_LINK_PORTS:-2470-2475}"]
    networks: [clients]
    healthcheck:
      test: ["CMD", "sh", "-c", 'python3 -I -S /opt/raftkv/share/healthcheck.py --link "$${PORTS%-*}"']
      interval: 5s
      timeout: 10s
      retries: 10

  prometheus:
    <<: *reads-checkout
    image: prom/prometheus:v3.13.5
    labels: {raftkv.variable.RAFTKV_PROMETHEUS_PORT: "${RAFTKV_PROMETHEUS_PORT:-}"}
    logging: *logging
    profiles: [monitoring, prometheus] # the second, because Grafana's image may be unavailable
    command: ["--config.file=/etc/prometheus/prometheus.yaml", "--storage.tsdb.path=/prometheus", "--storage.tsdb.retention.time=7d"]
    restart: unless-stopped
    read_only: true
    volumes:
      - ./prometheus:/etc/prometheus:ro,z
      - ./prometheus/targets/members.3.yaml:/etc/prometheus-targets/members.yaml:ro,z
      - prometheus:/prometheus
    ports: ["127.0.0.1:${RAFTKV_PROMETHEUS_PORT:-9090}:9090"]
    networks: [clients]
    healthcheck:
      test: ["CMD", "promtool", "query", "instant", "http://localhost:9090", "1"]
      interval: 5s
      timeout: 10s
      start_period: 90s
      retries: 3

  grafana:
    <<: *reads-checkout
    image: grafana/grafana:12.1.1
    labels: {raftkv.variable.RAFTKV_GRAFANA_PORT: "${RAFTKV_GRAFANA_PORT:-}"}
    logging: *logging
    profiles: [monitoring, grafana]
    restart: unless-stopped
    # Everyone on this machine can view the dashboards. To change something, sign in as admin.
    environment:
      GF_AUTH_ANONYMOUS_ENABLED: "true"
      GF_AUTH_ANONYMOUS_ORG_ROLE: Viewer
      GF_SECURITY_ADMIN_PASSWORD: ${RAFTKV_GRAFANA_PASSWORD:-admin}
      GF_ANALYTICS_REPORTING_ENABLED: "false"
      GF_ANALYTICS_CHECK_FOR_UPDATES: "false"
      # Docker passes the user's proxy to every container. Grafana would send its queries to Prometheus there, and wget,
      # which ignores no_proxy, the health check.
      HTTP_PROXY: ""
      http_proxy: ""
    volumes:
      - ./grafana/provisioning:/etc/grafana/provisioning:ro,z
      - ./grafana/dashboards:/etc/grafana/dashboards:ro,z
      - grafana:/var/lib/grafana
    ports: ["127.0.0.1:${RAFTKV_GRAFANA_PORT:-3000}:3000"]
    networks: [clients]
    depends_on: [prometheus]
    healthcheck:
      test: ["CMD", "wget", "-q", "-O", "/dev/null", "http://127.0.0.1:3000/api/health"]
      interval: 5s
      timeout: 10s
      start_period: 90s
      retries: 3

networks:
  clients:
  links1:
  links2:
  links3:

volumes:
  data1:
  data2:
  data3:
  continuous-backup:
  prometheus:
  grafana:
