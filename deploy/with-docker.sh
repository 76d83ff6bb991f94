#!/usr/bin/env bash
# Runs a command where Docker and Compose work.
#
#   deploy/with-docker.sh COMMAND...      exit code: the command's; 77: there is no Docker, and none can be set up
#   deploy/with-docker.sh --podman COMMAND...     the same with a temporary Podman, and Docker's Compose as its provider
#
# If the machine has a running Docker, the command uses it. Otherwise, as root on Debian, this starts a temporary daemon
# in its own network namespace, and runs the command there. That daemon has no registry and no route out. It gets
# stand-ins for the base image (Debian with conda-forge's Python), for Toxiproxy's (built with Go) and for Prometheus'
# (Debian's), but none for Grafana's. Builds install their packages from a server inside the namespace. Images and
# downloads stay in ~/.cache/raftkv-docker. The stand-in base trusts that server, so it is only for tests: its name is
# in RAFTKV_BASE.
set -euo pipefail

ENGINE=docker
if [ "${1:-}" = --podman ]; then ENGINE=podman && shift; fi
[ $# != 0 ] || { sed -n '2,/^set /s/^# \{0,1\}//p' "$0"; exit 2; }
if [ $ENGINE = docker ] && docker info >/dev/null 2>&1 && docker compose version >/dev/null 2>&1; then exec "$@"; fi

DEPLOY=$(cd "$(dirname "$0")" && pwd)
CACHE=${XDG_CACHE_HOME:-$HOME/.cache}/raftkv-docker
BASE=$(sed -n 's/^ARG BASE=//p' "$DEPLOY/Dockerfile")
TOXIPROXY=$(sed -n 's/^ *image: \(.*toxiproxy:.*\)/\1/p' "$DEPLOY/compose.yaml")
PROMETHEUS=$(sed -n 's/^ *image: \(.*prometheus:.*\)/\1/p' "$DEPLOY/compose.yaml")
BASE_TAG=${BASE#*:}
STAND_IN=raftkv-stand-in-for-tests:$BASE_TAG
BRIDGE=172.17.0.1 # the daemon's own address on its default network

log() { echo "with-docker: $*" >&2; }
cannot() { log "skipped: setting up $ENGINE with Compose $*"; exit 77; }
engine() { "${INSIDE[@]}" $ENGINE "$@"; }
spawn() { "${INSIDE[@]}" "$@" </dev/null 9>&- & PIDS+=($!); }

download() {
  if ! hash dockerd mmdebstrap dpkg-scanpackages iptables ip prometheus promtool 2>/dev/null; then
    log "installing Docker"
    apt-get update -qq
    DEBIAN_FRONTEND=noninteractive apt-get -o DPkg::Lock::Timeout=600 install -qq --no-install-recommends \
      docker.io mmdebstrap dpkg-dev iptables iproute2 prometheus >/dev/null
  fi
  if [ ! -e config/cli-plugins/docker-compose ]; then
    # Debian 12 has only Compose 1, and Compose 5 uses BuildKit only through a plugin that Debian lacks.
    micromamba create -qy -p "$CACHE/compose" -c conda-forge --no-deps 'docker-compose>=2.24.4,<3' >/dev/null
    install -D "$(find compose -type f -name docker-compose | head -1)" config/cli-plugins/docker-compose
  fi
  if [ ! -e "base-$BASE_TAG.tar" ]; then
    log "building the base image"
    mkdir -p packages/debs
    # As python:slim: with pip and Python's headers, without a compiler and without bytecode.
    # shellcheck disable=SC2016
    DEBS=$CACHE/packages/debs VERSION=${BASE_TAG%%-*} mmdebstrap --quiet --mode=root --variant=minbase --format=tar \
      --include=ca-certificates,netbase,tzdata \
      --dpkgopt='path-exclude=/usr/share/'{man,doc,locale}'/*' \
      --customize-hook='micromamba create -qy --always-copy -p "$1/opt/python" --relocate-prefix /opt/python \
        -c conda-forge "python=$VERSION" pip' \
      --customize-hook='ln -s /opt/python/bin/python /opt/python/bin/python3 "$1/usr/local/bin"' \
      --customize-hook='find "$1/opt/python" -name "*.pyc" -delete' \
      --customize-hook='APT_CONFIG=$MMDEBSTRAP_APT_CONFIG apt-get -qq -o Dir::Cache::archives="$DEBS" install \
        --download-only --no-install-recommends gcc libc6-dev' \
      "${BASE##*-}" base.part >/dev/null
    (cd packages/debs && dpkg-scanpackages . >Packages 2>/dev/null)
    mv base.part "base-$BASE_TAG.tar"
  fi
  if [ ! -e "toxiproxy/${TOXIPROXY##*:}/cli" ]; then
    log "building Toxiproxy"
    CGO_ENABLED=0 GOBIN=$CACHE/toxiproxy/${TOXIPROXY##*:} \
      go install github.com/Shopify/toxiproxy/v2/cmd/{server,cli}"@v${TOXIPROXY##*:}" 2> >(grep -v '^go: downloading' >&2)
  fi
  local lock
  for lock in requirements requirements-build; do
    python3 -m pip download -q --python-version "${BASE_TAG%%-*}" --only-binary :all: --no-deps --require-hashes \
      -d packages/wheels -r "$DEPLOY/$lock.lock"
  done
}

start_docker() {
  # Debian's client can use the daemon's own BuildKit; newer clients need a plugin for that.
  ln -s /usr/bin/docker "$RUN/bin"
  export DOCKER_BUILDKIT=1
  # With these DNS flags an unknown name fails immediately.
  spawn dockerd --host "$DOCKER_HOST" --data-root "$CACHE/data" --exec-root "$RUN/exec" \
    --pidfile "$RUN/pid" --bip $BRIDGE/16 --dns 127.0.0.1 --dns-opt timeout:1 --dns-opt attempts:1 >docker.log 2>&1
}

start_podman() {
  local prefix=$CACHE/podman
  [ -e "$prefix/bin/podman" ] || micromamba create -qy -p "$prefix" -c conda-forge podman=5.8 aardvark-dns >/dev/null
  # It reads its policy for images only from /etc and from the home directory.
  install -D "$prefix/etc/containers/policy.json" "$RUN/.config/containers/policy.json"
  printf '#!/bin/sh\nHOME=%q exec %q "$@"\n' "$RUN" "$prefix/bin/podman" | install /dev/stdin "$RUN/bin/podman"
  export PODMAN_IGNORE_CGROUPSV1_WARNING=1 CONTAINERS_CONF=$RUN/containers.conf CONTAINERS_STORAGE_CONF=$RUN/storage.conf
  printf '[storage]\ndriver = "overlay"\ngraphroot = "%s"\nrunroot = "%s"\n' "$CACHE/podman-data" "$RUN/storage" >"$RUN/storage.conf"
  # Podman's default limits may exceed those of a machine that is itself a container.
  cat >"$RUN/containers.conf" <<EOF
[containers]
default_ulimits = ["nofile=$(ulimit -Hn):$(ulimit -Hn)", "nproc=$(ulimit -Hu):$(ulimit -Hu)"]
dns_servers = ["127.0.0.1"]
init_path = "$(command -v docker-init)"
seccomp_profile = "$prefix/share/containers/seccomp.json"
[network]
network_backend = "netavark"
network_config_dir = "$RUN/networks"
firewall_driver = "iptables"
[engine]
cgroup_manager = "cgroupfs"
events_logger = "file"
events_logfile_path = "$RUN/events"
compose_providers = ["$CACHE/config/cli-plugins/docker-compose"]
conmon_path = ["$prefix/bin/conmon"]
helper_binaries_dir = ["$prefix/bin", "$prefix/lib/podman", "$prefix/libexec/podman"]
runtime = "runc"
runtimes = {runc = ["$prefix/bin/runc"]}
EOF
  ip -n "$NAMESPACE" address add $BRIDGE dev lo
  spawn podman system service --time=0 "$DOCKER_HOST" >podman.log 2>&1
  # Podman leaves the timing of health checks to systemd, which may not run here.
  spawn sh -c 'while sleep 2; do podman ps -q | xargs -rn1 podman healthcheck run; done' >/dev/null 2>&1
}

start() {
  ip netns add "$NAMESPACE"
  ip -n "$NAMESPACE" link set lo up
  start_$ENGINE
  until docker info >/dev/null 2>&1; do
    kill -0 "${PIDS[0]}" 2>/dev/null || cannot "failed: $(tail -1 $ENGINE.log)"
    sleep 0.5
  done
  spawn python3 -m http.server -b $BRIDGE -d packages 8000 >/dev/null 2>&1
}

import_stand_ins() {
  if ! engine image inspect "$STAND_IN" >/dev/null 2>&1; then
    engine import "base-$BASE_TAG.tar" raftkv-debian >/dev/null
    engine build -q -t "$STAND_IN" -f - "$RUN/bin" >/dev/null <<EOF
FROM raftkv-debian
ENV PATH=/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin \
    PIP_NO_INDEX=1 PIP_FIND_LINKS=http://$BRIDGE:8000/wheels/ PIP_TRUSTED_HOST=$BRIDGE
RUN rm -f /etc/apt/sources.list.d/* && echo 'deb [trusted=yes] http://$BRIDGE:8000/debs ./' >/etc/apt/sources.list
EOF
  fi
  engine image inspect "$TOXIPROXY" >/dev/null 2>&1 ||
    tar -C "toxiproxy/${TOXIPROXY##*:}" -c --transform 's/server/toxiproxy/;s/cli/toxiproxy-cli/' server cli |
    engine import --change 'ENTRYPOINT ["/toxiproxy"]' - "$TOXIPROXY" >/dev/null
  if ! engine image inspect "$PROMETHEUS" >/dev/null 2>&1; then
    install -D -t "$RUN/prometheus" "$(command -v prometheus)" "$(command -v promtool)"
    engine build -q -t "$PROMETHEUS" -f - "$RUN/prometheus" >/dev/null <<EOF
FROM $STAND_IN
COPY prometheus promtool /usr/bin/
RUN install -d -o nobody /prometheus
USER nobody
ENTRYPOINT ["prometheus"]
EOF
  fi
}

stop() {
  if [ $ENGINE = podman ]; then engine rm -fat 0 >/dev/null || true; fi # no daemon stops them
  kill "${PIDS[@]}" 2>/dev/null || true
  wait "${PIDS[@]}" 2>/dev/null || true
  umount "$RUN/exec/netns/default" 2>/dev/null || true
  ip netns delete "$NAMESPACE" 2>/dev/null || true
  rm -rf "$RUN"
}

[ "$(id -u)" = 0 ] || cannot "needs root"
for program in apt-get go micromamba; do command -v $program >/dev/null || cannot "needs $program"; done
mkdir -p "$CACHE"
pushd "$CACHE" >/dev/null
exec 9>$ENGINE.lock
flock -n 9 || { log "waiting for another user of $CACHE"; flock 9; }
download
RUN=$(mktemp -d) NAMESPACE=raftkv-docker-$$ PIDS=()
INSIDE=(nsenter --net="/run/netns/$NAMESPACE")
trap stop EXIT
trap 'exit 130' INT TERM
mkdir "$RUN/bin"
export DOCKER_HOST=unix://$RUN/docker.sock DOCKER_CONFIG=$CACHE/config PATH=$RUN/bin:$PATH
export NO_REGISTRY=1 RAFTKV_BASE=$STAND_IN # for cluster.sh, and for builds
start
import_stand_ins
engine system prune --force --filter until=24h >/dev/null || true # fails after an interrupted build
popd >/dev/null
"${INSIDE[@]}" "$@" 9>&-
