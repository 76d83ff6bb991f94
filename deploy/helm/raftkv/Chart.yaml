apiVersion: v2
name: raftkv
description: A Raft-replicated key-value store that speaks etcd's v3 API
type: application
# Both follow raftkv/version.py, because the templates run commands of that image.
version: 0.8.0
appVersion: "0.8.0"
kubeVersion: ">=1.25.0-0"
keywords: [etcd, raft, key-value]
