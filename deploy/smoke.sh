#!/usr/bin/env bash
# Starts a cluster with Compose, breaks it, and checks that no acknowledged write is lost.
#
#   deploy/smoke.sh [3|5] [--tls]      exit code 0: passed; 1: failed; 2: cannot run here
#
# It kills, pauses, disconnects and partitions members, the leader first. Each time the majority must keep working, and the
# isolated member must not acknowledge writes, and must catch up afterwards. A client writes all the time. At the end every
# member must have every acknowledged write, and all must have the same hash. With etcdctl it also restores a backup.
# Last, it deletes the leader's volume, and that member must rejoin by itself.
#
# Needs curl, and docker with Compose 2.24.4 or newer. It uses etcdctl ($ETCDCTL, or the one on PATH) as client, or curl and
# the JSON gateway if there is none or ETCDCTL is empty. The cluster has its own Compose project and ports, and is deleted at
# the start and at the end, with its volumes.
#
#   COMPOSE_PROFILES  default `monitoring`: with Prometheus and Grafana. Empty: only members and Toxiproxy
#   NO_REGISTRY       if set, COMPOSE_PROFILES is empty by default, because Grafana's image cannot be pulled
#   SMOKE_FILES       additional Compose files, separated by spaces
#   SMOKE_UP          flags of `up`; default --build. --no-build uses the existing image
#   SMOKE_BASE_PORT   the first of nine ports on 127.0.0.1; default 24790
#   SMOKE_PATIENCE_S  timeout for each step; default 60
#   COMPOSE, DOCKER   the commands; default `docker compose` and `docker`
set -Eeuo pipefail
cd "$(dirname "$0")"

SIZE=3 TLS=
for word in "$@"; do
  case $word in
    3 | 5) SIZE=$word ;;
    --tls) TLS=1 ;;
    *) sed -n '2,/^set /s/^# \{0,1\}//p' smoke.sh; exit 2 ;;
  esac
done
TIMEOUT_S=${SMOKE_PATIENCE_S:-60}
BASE_PORT=${SMOKE_BASE_PORT:-24790}
PROJECT=raftkv-smoke
[ -z "${NO_REGISTRY:-}" ] || COMPOSE_PROFILES=${COMPOSE_PROFILES-}
export COMPOSE_PROFILES=${COMPOSE_PROFILES-monitoring}
SCHEME=http
STARTED=$SECONDS
ENOUGH_WRITES=10 # acknowledged writes during a fault that prove that the cluster works
NODES=() ENDPOINTS=()
for ((i = 1; i <= SIZE; i++)); do
  NODES+=("node$i")
  ENDPOINTS+=("127.0.0.1:$((BASE_PORT + i))")
  export "RAFTKV_PORT_$i=$((BASE_PORT + i))"
done
export RAFTKV_TOXIPROXY_PORT=$((BASE_PORT + 6)) RAFTKV_PROMETHEUS_PORT=$((BASE_PORT + 7)) RAFTKV_GRAFANA_PORT=$((BASE_PORT + 8))
export RAFTKV_SETTINGS=none RAFTKV_ROOT_PASSWORD_FILE='' # not the developer's

log() { printf '[%4d s] %s\n' $((SECONDS - STARTED)) "$*"; }
lines() { wc -l | tr -d ' '; } # BSD's pads the number
cannot() { echo "smoke: cannot run here: $*" >&2; exit 2; }
fail() { echo "$*" >"$WORK/reason"; exit 1; } # `finish` prints it, as the last line

FILES=(-f "$([ "$SIZE" = 3 ] && echo compose.yaml || echo "compose.$SIZE.yaml")")
if [ "$TLS" ]; then
  [ "$SIZE" = 3 ] || cannot "--tls is for three members: deploy/compose.tls.yaml"
  SCHEME=https FILES+=(-f compose.tls.yaml)
fi
for file in ${SMOKE_FILES:-}; do FILES+=(-f "$file"); done
compose() { ${COMPOSE:-docker compose} -p $PROJECT "${FILES[@]}" "$@"; }
# shellcheck disable=SC2086
docker() { env ${DOCKER:-docker} "$@"; }

ERROR=$(docker info 2>&1 >/dev/null) || cannot "no Docker daemon responds (docker info)${ERROR:+: $ERROR}"
command -v curl >/dev/null || cannot "curl is missing"
compose config -q || cannot "Compose is missing, or rejects the files"
SERVICES=" $(compose config --services | tr '\n' ' ') "

# --- clients ---------------------------------------------------------------------------------------------------------
# INDEX is the index of a member in ENDPOINTS, from 0. Each function works with etcdctl and with the JSON gateway.

CLIENT_TIMEOUT_S=3
ETCDCTL=${ETCDCTL-$(command -v etcdctl || true)}
CURL=(curl -sS --noproxy '*' --max-time "$CLIENT_TIMEOUT_S")
SECRETS=()

ctl() { # INDEX WORDS...
  env -i ETCDCTL_API=3 "$ETCDCTL" --endpoints="$SCHEME://${ENDPOINTS[$1]}" --dial-timeout=${CLIENT_TIMEOUT_S}s \
    --command-timeout=${CLIENT_TIMEOUT_S}s ${SECRETS[@]+"${SECRETS[@]}"} "${@:2}"
}
gateway() { # INDEX PATH JSON
  "${CURL[@]}" --fail ${SECRETS[@]+"${SECRETS[@]}"} "$SCHEME://${ENDPOINTS[$1]}$2" -d "$3"
}
in_base64() { printf %s "$1" | base64 | tr -d '\n'; }

put() { # INDEX KEY VALUE
  if [ "$ETCDCTL" ]; then ctl "$1" put "$2" "$3"; else
    gateway "$1" /v3/kv/put "{\"key\":\"$(in_base64 "$2")\",\"value\":\"$(in_base64 "$3")\"}"
  fi >/dev/null 2>>"$WORK/client.log"
}
dump() { # INDEX: all keys in this member's local store, in sorted lines of key, tab, value
  if [ "$ETCDCTL" ]; then ctl "$1" get smoke/ --prefix --consistency=s | paste - -; else
    gateway "$1" /v3/kv/range "{\"key\":\"$(in_base64 smoke/)\",\"range_end\":\"$(in_base64 smoke0)\",\"serializable\":true}" |
      grep -oE '"(key|value)":"[^"]*"' | cut -d'"' -f4 | while read -r word; do base64 --decode <<<"$word"; echo; done | paste - -
  fi 2>>"$WORK/client.log" | sort
}
status() { # INDEX: lines "leader 123"
  if [ "$ETCDCTL" ]; then ctl "$1" endpoint status -w fields | sed -n 's/^"\([A-Za-z]*\)" : /\1 /p'; else
    gateway "$1" /v3/maintenance/status '{}' | tr '{' , | tr , '\n' | sed -n 's/^"\([a-z_A-Z]*\)":"\{0,1\}\([^"}]*\).*/\1 \2/p'
  fi 2>>"$WORK/client.log" | tr '[:upper:]' '[:lower:]' | sed 's/^member_id/memberid/'
}
field() { awk -v name="$2" '$1 == name { print $2; exit }' <<<"$1"; }
hash_of() { # INDEX
  if [ "$ETCDCTL" ]; then ctl "$1" endpoint hashkv | awk '{ print $2 }'; else
    gateway "$1" /v3/maintenance/hashkv '{}' | grep -oE '"hash":"?[0-9]+' | grep -oE '[0-9]+'
  fi 2>>"$WORK/client.log"
}
count_reachable_members() { # number of members that respond at their advertised client URLs
  if [ "$ETCDCTL" ]; then ctl 0 endpoint status --cluster; else
    gateway 0 /v3/cluster/member/list '{}' | grep -oE "$SCHEME://127\.0\.0\.1:[0-9]+" | sort -u | while read -r url; do
      "${CURL[@]}" --fail ${SECRETS[@]+"${SECRETS[@]}"} "$url/version" && echo
    done
  fi 2>>"$WORK/client.log" | lines
}
leader() { # the INDEX of the leader
  local index response
  for index in "${!NODES[@]}"; do
    response=$(status "$index") || continue
    [ -n "$response" ] && [ "$(field "$response" leader)" = "$(field "$response" memberid)" ] && echo "$index" && return
  done
  return 1
}

# --- waiting and checking --------------------------------------------------------------------------------------------

await() { # WHAT COMMAND...
  local until=$((SECONDS + TIMEOUT_S))
  while ! "${@:2}"; do
    ((SECONDS < until)) || fail "timed out after $TIMEOUT_S s waiting until $1"
    sleep 0.5
  done
}
acknowledged() { lines <"$WORK/acknowledged"; }
more_than() { (($(acknowledged) > $1)); }
await_writes() { await "the others acknowledge $ENOUGH_WRITES writes" more_than $(($(acknowledged) + ENOUGH_WRITES)); }
has_all_writes() { # INDEX: whether the member has all acknowledged writes
  sort "$WORK/acknowledged" >"$WORK/wanted"
  dump "$1" >"$WORK/held" && [ -z "$(comm -23 "$WORK/wanted" "$WORK/held")" ]
}
same_hash() {
  local index
  for index in "${!NODES[@]}"; do hash_of "$index" || return 1; done >"$WORK/hashes"
  [ "$(sort -u "$WORK/hashes" | lines)" = 1 ]
}

writer() { # [NUMBER]: writes to the members in `indexes` in turn, until the file `writing` is deleted
  local number=${1:-0} indexes
  while [ -e "$WORK/writing" ]; do
    number=$((number + 1))
    read -ra indexes <"$WORK/indexes"
    if put "${indexes[number % ${#indexes[@]}]}" "smoke/$number" "value $number"; then
      printf 'smoke/%s\tvalue %s\n' $number $number >>"$WORK/acknowledged"
    else
      sleep 0.05
    fi
  done
}
write_to_all_but() { # INDEXES...: members that cannot respond would only slow the writer down
  local index kept=()
  for index in "${!NODES[@]}"; do [[ " $* " == *" $index "* ]] || kept+=("$index"); done
  echo "${kept[@]}" >"$WORK/indexes.new"
  mv "$WORK/indexes.new" "$WORK/indexes"
}
stop_writer() {
  rm -f "$WORK/writing"
  [ -z "${WRITER:-}" ] || wait "$WRITER" || true
  WRITER=
}

# --- faults: begin and end of each, for the member at an index -------------------------------------------------------

cluster() { COMPOSE_PROJECT_NAME=$PROJECT ./cluster.sh "$@" >/dev/null; }
container() { compose ps -aq "${NODES[$1]}"; }
toxiproxy() { "${CURL[@]}" --fail -o /dev/null "http://127.0.0.1:$RAFTKV_TOXIPROXY_PORT$1" -d "$2"; }
links() { # INDEX: the proxies from it and to it, with the stream on which each carries data from it
  local other
  for other in "${NODES[@]}"; do
    [ "$other" = "${NODES[$1]}" ] || printf '%s upstream\n%s downstream\n' "${NODES[$1]}-$other" "$other-${NODES[$1]}"
  done
}

begin_kill() { cluster kill "${NODES[$1]}"; }
end_kill() { cluster start "${NODES[$1]}"; }
# Retried, because on a busy machine the kernel may not stop all threads of a container in time.
begin_pause() { await "${NODES[$1]} is paused" cluster pause "${NODES[$1]}"; }
end_pause() { cluster resume "${NODES[$1]}"; }
# Disconnected from the other members. Clients still reach it, and it must reject their writes.
begin_disconnect() { docker network disconnect "${PROJECT}_links$(($1 + 1))" "$(container "$1")"; }
end_disconnect() {
  docker network connect --alias "${NODES[$1]}.self.internal" "${PROJECT}_links$(($1 + 1))" "$(container "$1")"
}
begin_partition() { cluster isolate "${NODES[$1]}"; }
# Data from it is lost, data to it arrives, and all connections stay open.
begin_mute() {
  links "$1" | while read -r link stream; do
    toxiproxy "/proxies/$link/toxics" "{\"name\":\"$stream\",\"type\":\"timeout\",\"stream\":\"$stream\",\"attributes\":{\"timeout\":0}}"
  done
}
end_partition() { cluster heal; }
end_mute() { cluster heal; }
begin_wipe() {
  cluster kill "${NODES[$1]}"
  compose rm -sf "${NODES[$1]}" >/dev/null 2>&1
  docker volume rm "${PROJECT}_data$(($1 + 1))" >/dev/null
}
end_wipe() {
  compose up -d --wait --no-deps --no-build "${NODES[$1]}" >"$WORK/up.log" 2>&1 || fail "${NODES[$1]} has not rejoined"
}

rejects_writes() { # INDEX
  ! put "$1" "smoke-rejected" "a minority must not acknowledge this" || fail "${NODES[$1]} is isolated, but acknowledged a write"
}

try() { # FAULT: on the leader, and with five members on another one as well
  local fault=$1 first index victims names before=$SECONDS
  await "there is a leader" leader >"$WORK/leader"
  first=$(tail -1 "$WORK/leader")
  victims=("$first")
  names="${NODES[first]} (the leader)"
  if ((SIZE == 5)); then
    victims+=($(((first + 1) % SIZE)))
    names+=" and ${NODES[victims[1]]}"
  fi
  for index in "${victims[@]}"; do "begin_$fault" "$index"; done
  write_to_all_but "${victims[@]}"
  await_writes
  if [ "$fault" = disconnect ] || [ "$fault" = partition ]; then
    for index in "${victims[@]}"; do
      rejects_writes "$index"
      [ -n "$(dump "$index")" ] || fail "${NODES[index]} does not serve a serializable read"
    done
  fi
  for index in "${victims[@]}"; do "end_$fault" "$index"; done
  write_to_all_but
  for index in "${victims[@]}"; do await "${NODES[index]} has caught up" has_all_writes "$index"; done
  log "$fault $names: the others kept working, and it caught up ($((SECONDS - before)) s, $(acknowledged) writes so far)"
}

fails_to_start() { # TEXT FLAGS...: a container that cannot start must print the reason, and not exit with 0
  local code=0
  compose run --rm --no-deps -T "${@:2}" node1 >"$WORK/start.log" 2>&1 </dev/null || code=$?
  ((code != 0)) && grep -q "^raftkv: .*$1" "$WORK/start.log" ||
    fail "a start with ${*:2} gave exit code $code and printed: $(tail -3 "$WORK/start.log")"
  log "start failed as expected, with exit code $code: $(grep "^raftkv: " "$WORK/start.log")"
}

delete_cluster() { COMPOSE_PROFILES=monitoring compose down -v -t 5 --remove-orphans >"$WORK/down.log" 2>&1; }

finish() {
  local code=$? reason
  trap - EXIT INT TERM ERR
  reason=$(cat "$WORK/reason" 2>/dev/null || cat "$WORK/last-error" 2>/dev/null || echo "exit code $code")
  stop_writer
  if ((code != 0)); then
    compose logs --no-color >"$WORK/containers.log" 2>&1 || true
    compose ps -a || true
    tail -3 "$WORK/client.log" >&2 2>/dev/null || true
    echo "smoke: the logs of the containers and errors of the clients are in $WORK" >&2
  fi
  delete_cluster || cat "$WORK/down.log"
  if ((code != 0)); then
    echo "smoke: FAILED: $reason" >&2
    exit 1
  fi
  rm -rf "$WORK"
}

# --- the run ---------------------------------------------------------------------------------------------------------

WORK=$(mktemp -d)
trap finish EXIT
trap 'echo "line $LINENO: exit code $? of: $BASH_COMMAND" >"$WORK/last-error"' ERR
trap 'fail interrupted' INT TERM
touch "$WORK/acknowledged" "$WORK/writing"
write_to_all_but

# Every run writes the same keys, so those of an interrupted run would hide a lost write.
delete_cluster || fail "the cluster of an earlier run cannot be deleted"
log "up: $SIZE members over $SCHEME, as project $PROJECT; clients are ${ETCDCTL:-curl and the JSON gateway}"
# shellcheck disable=SC2086
compose up -d --wait ${SMOKE_UP:---build} >"$WORK/up.log" 2>&1 || { tail -20 "$WORK/up.log"; fail "the containers do not come up"; }
if [ "$TLS" ]; then
  compose cp certificates:/certificates/client "$WORK/client" >/dev/null 2>&1 || fail "there are no certificates for clients"
  if [ "$ETCDCTL" ]; then
    SECRETS=(--cacert="$WORK/client/ca.pem" --cert="$WORK/client/cert.pem" --key="$WORK/client/key.pem")
  else
    SECRETS=(--cacert "$WORK/client/ca.pem" --cert "$WORK/client/cert.pem" --key "$WORK/client/key.pem")
  fi
fi
log "all containers are healthy: $(compose ps --services | tr '\n' ' ')"

writer &
WRITER=$!
await_writes
log "the members acknowledge writes"
found=$(count_reachable_members)
((found == SIZE)) || fail "$found of $SIZE members respond at their advertised client URLs"
compose exec -T node2 raftkv endpoint health --cluster >"$WORK/health" 2>&1 </dev/null &&
  [ "$(grep -c 'is healthy' "$WORK/health")" = "$SIZE" ] || fail "from inside a container: $(cat "$WORK/health")"
log "from inside a container, all $SIZE members are healthy"

for fault in kill pause disconnect partition mute; do try $fault; done

stop_writer
compose stop -t 60 "${NODES[@]}" >/dev/null 2>&1
for index in "${!NODES[@]}"; do
  code=$(docker inspect -f '{{.State.ExitCode}}' "$(container "$index")")
  [ "$code" = 0 ] || fail "${NODES[index]} was stopped and exited with code $code"
done
compose start "${NODES[@]}" >/dev/null 2>&1
for index in "${!NODES[@]}"; do await "${NODES[index]} has every acknowledged write" has_all_writes "$index"; done
log "all members were stopped and started: each has all $(acknowledged) writes that were acknowledged"
await "all members have the same hash" same_hash
log "hash: $(sort -u "$WORK/hashes"), the same on all $SIZE"

if [ "$ETCDCTL" ]; then
  ctl 0 snapshot save "$WORK/backup.db" >/dev/null 2>&1 || fail "cannot save a snapshot"
  await "a write after the backup" put 0 smoke/later "written after the backup"
  COMPOSE_PROJECT_NAME=$PROJECT ./restore.sh "$WORK/backup.db" >"$WORK/restore.log" 2>&1 || { tail -20 "$WORK/restore.log"; fail "the backup cannot be restored"; }
  for index in "${!NODES[@]}"; do
    await "${NODES[index]} has every write of the backup" has_all_writes "$index"
    ! dump "$index" | grep -q smoke/later || fail "${NODES[index]} has a write that is newer than the backup"
  done
  log "a backup was restored: each member has its $(acknowledged) writes, and nothing newer"
fi

touch "$WORK/writing"
writer 1000000 &
WRITER=$!
try wipe
stop_writer
await "all members have the same hash" same_hash

fails_to_start ETCD_HEARTBEAT_INTERVAL -e ETCD_HEARTBEAT_INTERVAL=fast
fails_to_start "/var/lib/raftkv/.*: Permission denied" -u 12345:12345

if [[ $SERVICES == *" prometheus "* ]]; then
  scraped() {
    "${CURL[@]}" -G "http://127.0.0.1:$RAFTKV_PROMETHEUS_PORT/api/v1/query" --data-urlencode 'query=sum(up{job="etcd"})' |
      grep "\"$SIZE\"\]" >/dev/null
  }
  await "Prometheus scrapes all members" scraped
  log "Prometheus scrapes all $SIZE members"
fi
if [[ $SERVICES == *" grafana "* ]]; then
  shown() { "${CURL[@]}" "http://127.0.0.1:$RAFTKV_GRAFANA_PORT/api/search?type=dash-db" | grep '"dash-db"' >/dev/null; }
  await "Grafana has its dashboards" shown
  log "Grafana has its dashboards"
else
  log "Grafana is not part of this run"
fi

echo "smoke: PASSED in $((SECONDS - STARTED)) s: $SIZE members, $(acknowledged) acknowledged writes, none lost"
