#!/usr/bin/env bash
# Runs a cluster with Compose, and breaks it. Needs only Docker.
#
#   deploy/cluster.sh up [3|5]              start the members, Toxiproxy, Prometheus and Grafana; --build: a new image
#   deploy/cluster.sh down [-v]             stop everything; -v also deletes the data
#   deploy/cluster.sh status                the health of the cluster, and the faults in force
#   deploy/cluster.sh logs [-f] [MEMBER...] their logs; also takes toxiproxy, prometheus, grafana and --tail=LINES
#   deploy/cluster.sh leader                the name of the leader
#   deploy/cluster.sh etcdctl ARGUMENT...   the image's etcdctl, in the first running member
#   deploy/cluster.sh query PROMQL          ask Prometheus
#
#   deploy/cluster.sh isolate MEMBER...     cut all their links
#   deploy/cluster.sh split SIDE...         cut the links between sides such as 1,2; the other members are one more side
#   deploy/cluster.sh cut MEMBER MEMBER     cut one link
#   deploy/cluster.sh delay TIME [MEMBER [MEMBER]]    delay all links, those of a member, or one, by 50ms for example
#   deploy/cluster.sh heal                  restore all links
#   deploy/cluster.sh kill|pause MEMBER...
#   deploy/cluster.sh start|resume [MEMBER...]
#   deploy/cluster.sh faults                the links that are cut or delayed, and the members that are stopped or paused
#
# MEMBER is a number, a name, or the word leader: 2, node2, leader.
# Three and five members are separate clusters, each with its own data.
# Settings for all members go into deploy/members.env, as lines such as ETCD_ELECTION_TIMEOUT=2000; `up` applies them.
#
#   COMPOSE_PROJECT_NAME   default: the one of raftkv, raftkv5 and raftkv-tls that is running
#   COMPOSE_PROFILES       default `monitoring`. Empty: without Prometheus and Grafana
#   NO_REGISTRY            if set, their images are not pulled
#   COMPOSE, DOCKER        the commands; default `docker compose` and `docker`, or `podman` if there is no `docker`
set -euo pipefail

# shellcheck source=deploy/project.sh
. "$(dirname "$0")/project.sh"

# shellcheck disable=SC2016
NETWORKS='{{range $name, $_ := .NetworkSettings.Networks}}{{println $name}}{{end}}'
A_RATE=instance:etcd_disk_wal_fsync_duration_seconds:p99_rate5m

usage() { sed -n '2,/^set /s/^# \{0,1\}//p' "$0"; }
misuse() { fail "$1. See $0 --help" 2; }
address() { docker port "$(container "$1")" "$2"; }
typed_up() { if has_volume data5; then typed up 5 "$@"; else typed up "$@"; fi; }
is_image_current() { docker run --rm --pull never --network none raftkv:local cluster faults --help 2>/dev/null | grep toxiproxy >/dev/null; }

up() {
  local size=3 build='' word other endpoints='' urls=''
  for word in "$@"; do
    case $word in
      3 | 5) size=$word ;;
      --build) build=$word ;;
      *) misuse "up takes 3 or 5, and --build, but not '$word'" ;;
    esac
  done
  need_compose
  : "${PROJECT:=raftkv${size#3}}"
  check_project
  other=$(projects | grep -vx "$PROJECT" | head -1 || true)
  [ -z "$other" ] || [ "${RAFTKV_PORT_1:-}" ] ||
    fail "the cluster $other is running. To free its ports: COMPOSE_PROJECT_NAME=$other $0 down"
  other=$(data_size)
  case $size:$other in
    3:5 | 5:3) fail "$PROJECT has the data of $other members. Run '$(typed up "$other")', or change COMPOSE_PROJECT_NAME" ;;
    *:0) for word in $(projects_with_data); do echo "cluster: $PROJECT starts empty. $word keeps its own data" >&2; done ;;
  esac
  choose_files "$size"
  if [ "$build" ] || ! is_image_current; then build_image; fi
  # A wrong setting would otherwise stop all members at once.
  [ ! -s "$DEPLOY/${RAFTKV_SETTINGS:-members.env}" ] ||
    compose "${FILES[@]}" run --rm --no-deps -T node1 serve --print-config </dev/null >/dev/null ||
    fail "the members were not changed. Correct $DEPLOY/${RAFTKV_SETTINGS:-members.env}"
  COMPOSE_PROFILES='' compose "${FILES[@]}" up -d --wait ||
    fail "the members are not ready. See '$(typed faults)' and '$(typed logs)'. If a port is taken, see Compose in docs/operations/troubleshooting.md"
  if [[ ${COMPOSE_PROFILES-monitoring} == *monitoring* ]]; then
    urls=$(monitor prometheus 9090 RAFTKV_PROMETHEUS_PORT && monitor grafana 3000 RAFTKV_GRAFANA_PORT)
    # Rates miss whatever happens before the first scrape, and leave out a member until its second.
    [ -z "$(container prometheus)" ] || (query "sum(up{job='etcd'} and on (instance) $A_RATE) >= $size") >/dev/null 2>&1 ||
      echo "cluster: Prometheus does not reach all members yet. See: $(typed query up)" >&2
  fi
  for word in $(members); do endpoints+=,$(address "$word" 2379); done
  printf '\nendpoints   %s\nconsole     http://%s/console\n' "${endpoints#,}" "$(address node1 2379)"
  printf 'toxiproxy   http://%s\n%s\n' "$(address toxiproxy 8474)" "$urls"
}

# The cluster is useful without the monitoring, so neither an image that cannot be pulled nor a taken port is a failure.
monitor() { # SERVICE PORT VARIABLE
  local image note='' start=(compose "${FILES[@]}" --profile monitoring up -d --no-deps)
  image=$(sed -n "s/^ *image: \(.*$1:.*\)/\1/p" "$DEPLOY/compose.yaml")
  if has_foreign_monitoring; then
    printf '%-11s not started: another application in the project %s has its own\n' "$1" "$PROJECT"
    return
  fi
  if ! docker image inspect "$image" >/dev/null 2>&1 && { [ "${NO_REGISTRY:-}" ] || ! docker pull "$image" >&2; }; then
    printf '%-11s not started: its image cannot be pulled\n' "$1"
    return
  fi
  # With port 0 Docker picks a free one. If the port was not the cause, the second attempt shows the error.
  if ! "${start[@]}" "$1" >/dev/null 2>&1; then
    note=" (port ${!3:-$2} is taken; $3 chooses another)"
    export "$3=0"
  fi
  "${start[@]}" --wait "$1" >&2 || fail "the members are running, but $1 is not. Logs: $(typed logs "$1")"
  printf '%-11s http://%s%s\n' "$1" "$(address "$1" "$2")" "$note"
}

has_foreign_monitoring() { # ours is always on the network of the clients
  local id
  for id in $(container prometheus) $(container grafana); do
    docker inspect -f "$NETWORKS" "$id" | grep -x "${PROJECT}_clients" >/dev/null || return 0
  done
  return 1
}

down() {
  local foreign profiles=''
  need_compose
  foreign=$(foreign_parts)
  if [ -z "$foreign" ] && ! has_foreign_monitoring; then compose down "$@"; return; fi
  # Another application shares the project. Given our files, Compose removes only what they define.
  if [ "$(container prometheus)" ] && ! has_foreign_monitoring; then profiles=monitoring; fi
  choose_files "$(data_size)"
  COMPOSE_PROFILES=$profiles compose "${FILES[@]}" down "$@"
  echo "cluster: kept what is not part of the cluster: ${foreign:-the monitoring of the project}" >&2
}

has_toxiproxy() { [[ $(inspect_members "$NETWORKS") == *"${PROJECT}_links"* ]]; }

links() { # `raftkv cluster`, in a container of its own, because any member may be down
  has_toxiproxy || fail "the members run without Toxiproxy. To add it: $(typed_up)"
  docker run --rm --pull never --network "${PROJECT}_clients" raftkv:local cluster "$@" --toxiproxy=toxiproxy:8474
}

heal() {
  if ! links heal; then
    echo "cluster: restarting Toxiproxy" >&2
    docker restart -t 1 "$(container toxiproxy)" >/dev/null
    links heal
  fi
  member_faults
}

member_faults() {
  local names
  names=$(members --filter status=exited | xargs)
  [ -z "$names" ] || echo "stopped: $names. To undo: $(typed start)"
  names=$(members --filter status=paused | xargs)
  [ -z "$names" ] || echo "paused: $names. To undo: $(typed resume)"
}

faults() { # prints nothing if there are none
  local found
  member_faults
  has_toxiproxy || return 0
  if ! found=$(links faults 2>&1); then
    is_image_current || fail "the image is too old to list the faults of links. Run: $(typed_up --build)"
    fail "$found"
  fi
  [[ $found == "no link "* ]] || echo "$found. To undo: $(typed heal)"
}

report_faults() { # on stderr, so that `status -o json` stays JSON
  local found
  found=$(faults) || true
  [ -z "$found" ] || printf '\nFaults in force:\n%s\n' "$found" >&2
}

logs() {
  local word words=()
  need_compose
  for word in "$@"; do
    case $word in
      -* | toxiproxy | prometheus | grafana) ;;
      *) word=$(member_named "$word") || exit ;;
    esac
    words+=("$word")
  done
  compose logs ${words[@]+"${words[@]}"}
}

query() { # A rate needs two scrapes, so just after the start or the first write the query is retried.
  local id result until nan_until=$((SECONDS + 15))
  id=$(containers -q --filter "label=$LABEL.service=prometheus")
  [ "$id" ] || fail "Prometheus is not running. '$(typed_up)' starts it"
  while true; do
    result=$(docker exec "$id" promtool query instant http://localhost:9090 "$1")
    # NaN is also the final result on an idle cluster, so it gets only a scrape and a rule evaluation.
    if [ "$result" ] && { [[ $result != *NaN* ]] || ((SECONDS >= nan_until)); }; then break; fi
    [ "${until:-}" ] || echo "cluster: no result yet, waiting for more scrapes" >&2
    ((SECONDS < ${until:=$((SECONDS + 30))})) || fail "no series matches. If the image is old: $(typed_up --build)"
    sleep 2
  done
  sed 's/ @\[.*//' <<<"$result" | sort
}

in_network() { # ENDPOINTS: replaces the members' addresses on the host with those that work in a container
  local member port ports list=$1,
  # Unlike `docker port`, this also knows the port of a stopped member.
  ports=$(inspect_members "{{index .Config.Labels \"$LABEL.service\"}} "'{{range index .HostConfig.PortBindings "2379/tcp"}}{{.HostPort}}{{end}}')
  while read -r member port; do
    list=$(sed -E "s#(^|[=,/])(127\.0\.0\.1|localhost):$port(/?,)#\1$member:2379\3#g" <<<"$list")
  done <<<"$ports"
  echo "${list%,}"
}

client() { # PROGRAM ARGUMENT...: runs it in the first running member
  local first flags=-i word previous='' words=()
  first=$(members --filter status=running | head -1)
  [ "$first" ] || fail "no member is running. Run '$(typed start)' or '$(typed resume)'"
  for word in "$@"; do
    if [ "$previous" != -- ]; then # after --, words are keys and values
      if [ "$previous" = --endpoints ] || [[ $word == --endpoints=* ]]; then word=$(in_network "$word"); fi
      previous=$word
    fi
    words+=("$word")
  done
  if [ -t 0 ] && [ -t 1 ]; then flags=-it; fi
  docker exec $flags "$(container "$first")" "${words[@]}"
}

member_named() {
  local name=node${1#node}
  if [ "$1" = leader ]; then name=$(links leader) || exit; fi
  [ "$(container "$name")" ] || fail "there is no member '$1'. Choose one of $(members -a | xargs), or leader" 2
  echo "$name"
}

control() { # DOCKER_COMMAND PAST_TENSE MEMBER...
  local word name names=''
  for word in "${@:3}"; do
    name=$(member_named "$word") || exit
    names+=" $name"
  done
  [ "$names" ] || echo "no member needs to be $2"
  for name in $names; do
    docker "$1" "$(container "$name")" >/dev/null
    echo "$name $2"
  done
}

COMMAND=${1:-}
case $COMMAND in
  -h | --help | help) usage; exit ;;
  '') usage; exit 2 ;;
  kill | pause) (($# > 1)) || misuse "$COMMAND needs a member" ;;
  query) (($# == 2)) || misuse "query needs one PromQL expression" ;;
  heal | faults) (($# == 1)) || misuse "$COMMAND takes no arguments" ;;
  up | down | status | logs | leader | etcdctl | isolate | split | cut | delay | start | resume) ;;
  *) misuse "unknown command '$COMMAND'" ;;
esac
shift
need_docker
if [ "$COMMAND" = up ]; then up "$@"; exit; fi
find_project "$COMMAND" "$@"
[ -z "$PROJECT" ] || check_project
if [ "$COMMAND" = down ]; then
  if [ "$PROJECT" ]; then down "$@"; else echo "there is no cluster"; fi
  exit
fi
[ "$PROJECT" ] && [ "$(members -a)" ] || fail "there is no cluster. Start one: $(typed_up)"

CODE=0
# shellcheck disable=SC2068
case $COMMAND in
  logs | query | heal) "$COMMAND" "$@" ;;
  status) client raftkv status "$@" || CODE=$?; report_faults; exit $CODE ;;
  etcdctl) client etcdctl "$@" || { CODE=$?; report_faults; exit $CODE; } ;;
  faults) FOUND=$(faults) || { echo "$FOUND"; exit 1; }; echo "${FOUND:-no faults}" ;;
  kill) control kill killed "$@" ;;
  pause) control pause paused "$@" ;;
  start) control start started ${@:-$(members --filter status=exited)} ;;
  resume) control unpause resumed ${@:-$(members --filter status=paused)} ;;
  *) links "$COMMAND" "$@" ;;
esac
