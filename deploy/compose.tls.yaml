# Adds TLS for clients and between members to compose.yaml:
#   docker compose -f deploy/compose.yaml -f deploy/compose.tls.yaml up
# The service `certificates` creates the certificates once, in volumes. Each member sees only its own pair, and no member
# sees the CA's key. To get a client's certificate:
#   docker compose -f deploy/compose.yaml -f deploy/compose.tls.yaml cp certificates:/certificates/client client
# A separate project: members remember their URLs, so a cluster with TLS cannot use the data of one without.
name: raftkv-tls

x-endpoints: &endpoints https://node1:2379,https://node2:2379,https://node3:2379

x-client: &client
  ETCDCTL_CACERT: /etc/raftkv/ca.pem
  ETCDCTL_CERT: /etc/raftkv/cert.pem
  ETCDCTL_KEY: /etc/raftkv/key.pem

x-tls: &tls
  <<: *client # for `docker compose exec node1 raftkv ...`
  ETCD_INITIAL_CLUSTER: "node1=https://node1.peer.internal:2381,\
    node2=https://node2.peer.internal:2382,\
    node3=https://node3.peer.internal:2383"
  RAFTKV_MEMBER_URL: https://{name}:2379
  ETCD_LISTEN_CLIENT_URLS: https://0.0.0.0:2379
  ETCD_CERT_FILE: /etc/raftkv/cert.pem
  ETCD_KEY_FILE: /etc/raftkv/key.pem
  ETCD_TRUSTED_CA_FILE: /etc/raftkv/ca.pem
  ETCD_CLIENT_CERT_AUTH: "true"
  ETCD_LISTEN_PEER_URLS: https://0.0.0.0:2380
  ETCD_PEER_CERT_FILE: /etc/raftkv/cert.pem
  ETCD_PEER_KEY_FILE: /etc/raftkv/key.pem
  ETCD_PEER_TRUSTED_CA_FILE: /etc/raftkv/ca.pem
  ETCD_PEER_CLIENT_CERT_AUTH: "true"

x-certificates: &certificates
  certificates: {condition: service_completed_successfully}

services:
  certificates:
    image: raftkv:local${MYPYC_OPT_LEVEL:-}
    pull_policy: never
    entrypoint: [raftkv, certs, /certificates, --force, --owner=10001]
    # node1.peer.internal is the name that the others use. In their networks it leads to Toxiproxy, so connections come from
    # an address that is in the certificate. Members check that.
    command:
      - node1=node1,node1.peer.internal,localhost,127.0.0.1
      - node2=node2,node2.peer.internal,localhost,127.0.0.1
      - node3=node3,node3.peer.internal,localhost,127.0.0.1
      - client
    # Runs as root to chown the files to the members' user. All other capabilities are dropped.
    user: "0:0"
    cap_drop: [ALL]
    cap_add: [CHOWN, DAC_OVERRIDE]
    security_opt: ["no-new-privileges:true"]
    read_only: true
    network_mode: none
    healthcheck: {disable: true}
    volumes:
      - authority:/certificates/ca
      - tls1:/certificates/node1
      - tls2:/certificates/node2
      - tls3:/certificates/node3
      - tls-client:/certificates/client

  node1:
    depends_on: *certificates
    environment:
      <<: *tls
      ETCD_ADVERTISE_CLIENT_URLS: https://${RAFTKV_ADDRESS_1:-127.0.0.1:${RAFTKV_PORT_1:-2379}}
      ETCD_INITIAL_ADVERTISE_PEER_URLS: https://node1.peer.internal:2381
    volumes: ["tls1:/etc/raftkv:ro"]

  node2:
    depends_on: *certificates
    environment:
      <<: *tls
      ETCD_ADVERTISE_CLIENT_URLS: https://${RAFTKV_ADDRESS_2:-127.0.0.1:${RAFTKV_PORT_2:-22379}}
      ETCD_INITIAL_ADVERTISE_PEER_URLS: https://node2.peer.internal:2382
    volumes: ["tls2:/etc/raftkv:ro"]

  node3:
    depends_on: *certificates
    environment:
      <<: *tls
      ETCD_ADVERTISE_CLIENT_URLS: https://${RAFTKV_ADDRESS_3:-127.0.0.1:${RAFTKV_PORT_3:-32379}}
      ETCD_INITIAL_ADVERTISE_PEER_URLS: https://node3.peer.internal:2383
    volumes: ["tls3:/etc/raftkv:ro"]

  continuous-backup:
    depends_on: *certificates
    environment:
      <<: *client
      ETCDCTL_ENDPOINTS: *endpoints
    volumes: ["tls-client:/etc/raftkv:ro"]

  # TLS passes through it.
  client-link:
    environment: {MEMBERS: *endpoints}

volumes:
  authority:
  tls1:
  tls2:
  tls3:
  tls-client:
