# `docker compose up -d --wait` starts three members. This is the cluster of deploy/cluster.sh, with the same data.
# Ports, settings and monitoring: docs/operations/containers.md.
name: raftkv
include: [deploy/compose.yaml]
