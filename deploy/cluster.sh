#!/usr/bin/env bash
# Runs a cluster with Compose, and breaks it. Needs only Docker.
#
#   deploy/cluster.sh up [3|5]              start the members, Toxiproxy, Prometheus and Grafana; --build: a new image
#   deploy/cluster.sh down [-v]             stop everything; -v also deletes the data
#   deploy/cluster.sh status                the health of the cluster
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
#
# MEMBER is a number, a name, or the word leader: 2, node2, leader.
#
#   COMPOSE_PROJECT_NAME   default: the one of raftkv, raftkv5 and raftkv-tls that is running
#   COMPOSE_PROFILES       default `monitoring`. Empty: without Prometheus and Grafana
#   NO_REGISTRY            if set, their images are not pulled
#   COMPOSE, DOCKER        the commands; default `docker compose` and `docker`
set -euo pipefail

DEPLOY=$(dirname "$0")
LABEL=com.docker.compose
PROJECT=${COMPOSE_PROJECT_NAME:-}

usage() { sed -n '2,/^set /s/^# \{0,1\}//p' "$0"; }
fail() { echo "cluster: $1" >&2; exit "${2:-1}"; }
misuse() { fail "$1. See $0 --help" 2; }
docker() { command ${DOCKER:-docker} "$@"; }
compose() { ${COMPOSE:-docker compose} -p "$PROJECT" "$@"; }

projects() { docker "$@" --format "{{.Label \"$LABEL.project\"}}" | grep -xE 'raftkv(5|-tls)?' | sort -u || true; }
containers() { docker ps --filter "label=$LABEL.project=$PROJECT" --filter "label=$LABEL.oneoff=False" "$@"; }
container() { containers -aq --filter "label=$LABEL.service=$1"; }
members() { containers "$@" --format "{{.Label \"$LABEL.service\"}}" | grep -xE 'node[0-9]+' | sort || true; }
address() { docker port "$(container "$1")" "$2"; }

find_project() { # the running one, or else one that is stopped, or else one that has left its data
  : "${PROJECT:=$(projects ps)}" "${PROJECT:=$(projects ps -a)}" "${PROJECT:=$(projects volume ls)}"
  [[ $PROJECT != *$'\n'* ]] || fail "there are several clusters: ${PROJECT//$'\n'/, }. Choose one with COMPOSE_PROJECT_NAME"
}

up() {
  local size='' build='' word file=$DEPLOY/compose.yaml other endpoints='' urls=''
  for word in "$@"; do
    case $word in
      3 | 5) size=$word ;;
      --build) build=$word ;;
      *) misuse "up takes 3 or 5, and --build, but not '$word'" ;;
    esac
  done
  [ "$size" != 5 ] || file=$DEPLOY/compose.5.yaml
  : "${PROJECT:=$(sed -n 's/^name: //p' "$file")}"
  other=$(projects ps | grep -vx "$PROJECT" | head -1 || true)
  [ -z "$other" ] || [ "${RAFTKV_PORT_1:-}" ] ||
    fail "the cluster $other is running. To free its ports: COMPOSE_PROJECT_NAME=$other $0 down"
  other=$(docker volume ls -q --filter "label=$LABEL.project=$PROJECT" | grep -cE '_data[1-5]$' || true)
  case ${size:-3}:$other in
    3:5 | 5:3) fail "$PROJECT has the data of $other members. Run '$0 up $other', or change COMPOSE_PROJECT_NAME" ;;
  esac
  # Also if the image is missing, or is from a release without the fault commands.
  docker run --rm --pull never --network none raftkv:local cluster heal --help 2>/dev/null | grep toxiproxy >/dev/null ||
    build=--build
  COMPOSE_PROFILES='' compose -f "$file" up -d --wait $build ||
    fail "the members are not ready. After a partition: $0 heal. Logs: docker compose -p $PROJECT logs"
  if [[ ${COMPOSE_PROFILES-monitoring} == *monitoring* ]]; then
    urls=$(monitor "$file" prometheus 9090 && monitor "$file" grafana 3000)
    # Rates miss whatever happens before the first scrape.
    [ -z "$(container prometheus)" ] || (query 'sum(up{job="etcd"}) >= '"${size:-3}") >/dev/null 2>&1 ||
      echo "cluster: Prometheus does not reach all members yet. See: $0 query up" >&2
  fi
  for word in $(members); do endpoints+=,$(address "$word" 2379); done
  printf '\nendpoints   %s\nconsole     http://%s/console\n' "${endpoints#,}" "$(address node1 2379)"
  printf 'toxiproxy   http://%s\n%s\n' "$(address toxiproxy 8474)" "$urls"
}

monitor() { # FILE SERVICE PORT. The cluster is useful without it, so an image that cannot be pulled is no failure.
  local image
  image=$(sed -n "s/^ *image: \(.*$2:.*\)/\1/p" "$DEPLOY/compose.yaml")
  if ! docker image inspect "$image" >/dev/null 2>&1 && { [ "${NO_REGISTRY:-}" ] || ! docker pull "$image" >&2; }; then
    printf '%-11s not started: its image cannot be pulled\n' "$2"
    return
  fi
  compose -f "$1" --profile monitoring up -d --wait --no-deps "$2" >&2 ||
    fail "the members are running, but $2 is not. Logs: docker compose -p $PROJECT logs $2"
  printf '%-11s http://%s\n' "$2" "$(address "$2" "$3")"
}

links() { # `raftkv cluster`, in a container of its own, because any member may be down
  [ "$(docker inspect -f '{{len .NetworkSettings.Networks}}' "$(container node1)" "$(container node2)" \
    "$(container node3)" 2>/dev/null | sort -u)" != 1 ] || fail "the members run without Toxiproxy. To add it: $0 up"
  docker run --rm --pull never --network "${PROJECT}_clients" raftkv:local cluster "$@" --toxiproxy=toxiproxy:8474
}

heal() {
  (($# == 0)) || misuse "heal takes no arguments"
  links heal && return
  echo "cluster: restarting Toxiproxy" >&2
  docker restart -t 1 "$(container toxiproxy)" >/dev/null
  links heal
}

query() { # A rate needs two scrapes, so just after the start or the first write the query is retried.
  local id result until nan_until=$((SECONDS + 12))
  id=$(container prometheus)
  [ "$id" ] || fail "Prometheus is not running. '$0 up' starts it"
  while true; do
    result=$(docker exec "$id" promtool query instant http://localhost:9090 "$1")
    # NaN is also the final result on an idle cluster, so it gets only a scrape and a rule evaluation.
    if [ "$result" ] && { [[ $result != *NaN* ]] || ((SECONDS >= nan_until)); }; then break; fi
    [ "${until:-}" ] || echo "cluster: no result yet, waiting for more scrapes" >&2
    ((SECONDS < ${until:=$((SECONDS + 30))})) || fail "no series matches. If the image is old: $0 up --build"
    sleep 2
  done
  sed 's/ @\[.*//' <<<"$result" | sort
}

in_member() {
  local first flags=-i
  first=$(members --filter status=running | head -1)
  [ "$first" ] || fail "no member is running. Run '$0 start' or '$0 resume'"
  if [ -t 0 ] && [ -t 1 ]; then flags=-it; fi
  docker exec $flags "$(container "$first")" "$@"
}

control() { # DOCKER_COMMAND PAST_TENSE MEMBER...
  local word name names=''
  for word in "${@:3}"; do
    if [ "$word" = leader ]; then name=$(links leader); else name=node${word#node}; fi
    [ "$(container "$name")" ] || fail "there is no member '$word'. Choose one of $(members -a | xargs), or leader" 2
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
  up | down | status | leader | etcdctl | isolate | split | cut | delay | heal | start | resume) ;;
  *) misuse "unknown command '$COMMAND'" ;;
esac
shift
docker version >/dev/null 2>&1 || fail "no Docker daemon responds (docker version). Without Docker, use: make cluster"
if [ "$COMMAND" = up ]; then up "$@"; exit; fi
find_project
if [ "$COMMAND" = down ]; then
  if [ "$PROJECT" ]; then compose down "$@"; else echo "there is no cluster"; fi
  exit
fi
[ "$PROJECT" ] && [ "$(members -a)" ] || fail "there is no cluster. Start one: $0 up"

# shellcheck disable=SC2068
case $COMMAND in
  status) in_member raftkv status "$@" ;;
  etcdctl) in_member etcdctl "$@" ;;
  query) query "$1" ;;
  heal) heal "$@" ;;
  kill) control kill killed "$@" ;;
  pause) control pause paused "$@" ;;
  start) control start started ${@:-$(members --filter status=exited)} ;;
  resume) control unpause resumed ${@:-$(members --filter status=paused)} ;;
  *) links "$COMMAND" "$@" ;;
esac
