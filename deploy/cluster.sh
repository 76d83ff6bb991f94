#!/usr/bin/env bash
# Runs a cluster with Compose, and breaks it. Needs only Docker or Podman, and Compose.
#
#   deploy/cluster.sh up [3|5]              start the members, Toxiproxy, Prometheus and Grafana; --build: a new image
#   deploy/cluster.sh down [-v]             stop everything; -v also deletes the data
#   deploy/cluster.sh status                the health of the cluster, and the faults in force
#   deploy/cluster.sh logs [-f] [MEMBER...] their logs; also takes the other services, and --tail=LINES
#   deploy/cluster.sh name                  the name of the Compose project that these commands act on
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
#   deploy/cluster.sh start|resume [MEMBER...]        start also recreates a container that was removed
#   deploy/cluster.sh faults                the links that are cut or delayed, and the containers that do not run
#
# MEMBER is a number, a name, or the word leader: 2, node2, leader.
# Three and five members are separate clusters, each with its own data.
# A cluster keeps the Compose files, the RAFTKV_* variables and the size that it was started with, until `down`.
# Settings for all members go into deploy/members.env, as lines such as ETCD_ELECTION_TIMEOUT=2000; `up` applies them.
#
#   COMPOSE_PROJECT_NAME   default: the name in .env, or the one of raftkv, raftkv5 and raftkv-tls that is running
#   COMPOSE_PROFILES       default `monitoring`: Prometheus and Grafana. Also continuous-backup and client-link
#   NO_REGISTRY            if set, their images are not pulled
#   RAFTKV_COMPILED        0: build the image uncompiled. The build is faster, and the members are slower
#   RAFTKV_ROOT_PASSWORD_FILE   absolute path of a file with root's password: the cluster then requires a login
#   COMPOSE, DOCKER        the commands; default `docker compose` and `docker`, or `podman` if there is no `docker`
set -euo pipefail

# shellcheck source=deploy/project.sh
. "$(dirname "$0")/project.sh"
# shellcheck source=deploy/started.sh
. "$DEPLOY/started.sh"

# shellcheck disable=SC2016
NETWORKS='{{range $name, $_ := .NetworkSettings.Networks}}{{println $name}}{{end}}'
A_RATE=instance:etcd_disk_wal_fsync_duration_seconds:p99_rate5m

usage() { sed -n '2,/^set /s/^# \{0,1\}//p' "$0"; }
misuse() { fail "$1. See $0 --help" 2; }
address() { docker port "$(container "$1")" "$2" | sed -n 1p || true; } # an override file may publish several, or none

is_current() { # IMAGE: whether it exists, and has the version of the sources, if they are here
  local version
  version=$(sed -n 's/^RAFTKV_VERSION.*"\(.*\)"$/\1/p' "$TOP/raftkv/version.py" 2>/dev/null)
  docker run --rm --pull never --network none "$1" --version 2>/dev/null | grep -x "raftkv Version: ${version:-.*}" >/dev/null
}

build_image() { # from the sources of this checkout, even if the cluster was started from another one
  if [ "$(configured context)" -ef "$TOP" ]; then
    compose_files build node1
  else
    compose -f "$DEPLOY/compose.yaml" build node1
  fi >&2 || fail "the image cannot be built"
}

name_project() { # [SIZE]: sets PROJECT for `up`, which may create it
  [ -z "${COMPOSE_PROJECT_NAME:-}" ] || return 0
  # COMPOSE_FILE may name a cluster of the other size.
  if [[ $1 = 3 && $PROJECT = raftkv5 || $1 = 5 && $PROJECT = raftkv-tls ]]; then PROJECT=''; fi
  # With its own ports, it may be meant as a second cluster beside the running one.
  if [ -z "$1$PROJECT${RAFTKV_PORT_1:-}" ]; then PROJECT=$(projects | sed -n 1p); fi
  : "${PROJECT:=raftkv${1#3}}"
}

check_ports() {
  local other
  for other in $(projects); do
    [ "$other" = "$PROJECT" ] || [[ $(PROJECT=$other address node1 2379 2>/dev/null) != *":$(configured node1.port)" ]] ||
      fail "the cluster $other is running. To free its ports: COMPOSE_PROJECT_NAME=$other $0 down"
  done
}

check_settings() { # a wrong one would stop all members at once
  local error
  error=$(compose_files run --rm --no-deps -T --entrypoint raftkv node1 serve --print-config 2>&1 </dev/null >/dev/null) && return
  # If Compose itself fails, as it does for a member with a fixed address, that says nothing about the settings.
  if sed -n '/^raftkv/,$p' <<<"$error" | grep . >&2; then
    [[ $error != */run/raftkv-root/password* ]] ||
      fail "the members were not changed. RAFTKV_ROOT_PASSWORD_FILE must be the absolute path of such a file. Give it mode 644, and keep it in a private directory. If it was missing, Docker has put a directory there: remove it with rmdir"
    fail "the members were not changed. Correct $DEPLOY/${RAFTKV_SETTINGS:-members.env}, or the file that has this setting"
  fi
}

is_enabled() { compose_files config --services | grep -x "$1" >/dev/null; } # SERVICE: by COMPOSE_PROFILES
wants_monitoring() { ! is_set COMPOSE_PROFILES || is_enabled prometheus; }
not_running() { fail "the members are running, but $1 is not. Logs: $(typed logs "$1")"; }

up() {
  local size='' build='' word endpoints='' urls=''
  for word in "$@"; do
    case $word in
      3 | 5) size=$word ;;
      --build) build=$word ;;
      *) misuse "up takes 3 or 5, and --build, but not '$word'" ;;
    esac
  done
  need_compose
  name_project "$size"
  check_project
  load_project "$size"
  check_ports
  report_unread_files
  if [ -z "$(members -a)$(configured shared)$FOUND_MEMBER_DATA" ]; then
    echo "cluster: $PROJECT starts empty$(projects_with_data | sed '/^'"$PROJECT"'$/d; s/.*/. & keeps its own data/' | tr -d '\n')" >&2
  fi
  if [ "$build" ]; then
    build_image
  elif [ "$(configured node1.image)" = "$LOCAL_IMAGE" ] && ! is_current "$LOCAL_IMAGE"; then
    echo "cluster: building $LOCAL_IMAGE, because it does not have the version of this checkout" >&2
    build_image
  fi
  check_password_is_passed
  check_settings
  # shellcheck disable=SC2046
  compose_files up -d --wait $(configured members) ||
    fail "the members are not ready. See '$(typed faults)' and '$(typed logs)'. If a port is taken, see Compose in docs/operations/troubleshooting.md"
  if has_backup || is_enabled continuous-backup; then start_backup || not_running continuous-backup; fi
  if is_running client-link || is_enabled client-link; then compose_files up -d --wait client-link || not_running client-link; fi
  if wants_monitoring; then
    urls=$(monitor prometheus 9090 RAFTKV_PROMETHEUS_PORT && monitor grafana 3000 RAFTKV_GRAFANA_PORT)
    # Rates miss whatever happens before the first scrape, and leave out a member until its second.
    [ -z "$(container prometheus)" ] ||
      (query "sum(up{job='etcd'} and on (instance) $A_RATE) >= $(configured size)") >/dev/null 2>&1 ||
      echo "cluster: Prometheus does not reach all members yet. See: $(typed query up)" >&2
  fi
  for word in $(members); do endpoints+=,$(address "$word" 2379); done
  printf '\nendpoints   %s\n' "${endpoints#,}"
  printf 'console     %s://%s/console\n' "$(configured client-scheme)" "$(address node1 2379)"
  if has_toxiproxy; then printf 'toxiproxy   http://%s\n' "$(address toxiproxy 8474)"; fi
  if is_running client-link; then printf 'link        http://127.0.0.1:%s\n' "$(configured client-link.port)"; fi
  echo "$urls"
}

# The cluster is useful without the monitoring, so neither an image that cannot be pulled nor a taken port is a failure.
monitor() { # SERVICE PORT VARIABLE
  local image note='' start=(compose_files --profile monitoring up -d --no-deps)
  image=$(configured "$1.image")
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
    note=" (port $(configured "$1.port") is taken; $3 chooses another)"
    export "$3=0"
  fi
  "${start[@]}" --wait "$1" >&2 || not_running "$1"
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
  local again='' mounts elsewhere
  need_compose
  if is_started; then again=$(restart_command); fi
  mounts=$(started_mounts)
  elsewhere=$(data_elsewhere)
  if [ -z "$(foreign_parts)" ] && ! has_foreign_monitoring; then compose down "$@"; else down_shared "$@"; fi
  if [ "$(marked mounts)" ] && { [ "$mounts" ] || deletes_data "$@"; }; then docker volume rm "$(marker)" >/dev/null; fi
  if deletes_data "$@"; then
    check_deleted "$@"
    [ -z "$elsewhere" ] || printf 'cluster: kept the data that is not in volumes of the project:\n%s\n' "$elsewhere" >&2
    return
  fi
  [ -z "$elsewhere" ] || docker volume create --label "raftkv.mounts=$mounts" --label "raftkv.start=$again" "$(marker)" >/dev/null
  [ -z "$again" ] || printf 'cluster: to start it again with the same files:\n  %s\n' "$again" >&2
}

check_deleted() { # ARGUMENT... of down. Compose succeeds although it keeps a volume that another container uses
  local left
  [[ ! $* =~ node[0-9]|toxiproxy|prometheus|grafana|certificates|$OPTIONAL_SERVICES ]] || return 0 # only these services
  left=$(volume_names | grep -E '_(data[1-5]|continuous-backup)$' | xargs) || true
  [ -z "$left" ] || fail "these volumes were not deleted: $left. To see what uses one: ${DOCKER:-docker} ps -a --filter volume=${left%% *}"
}

data_elsewhere() { # the directories of the host and the external volumes that members write to
  comm -23 <(inspect_members '{{range .Mounts}}{{if .RW}}{{println (or .Name .Source)}}{{end}}{{end}}' | sort -u) <(volume_names) |
    grep . | grep -vxE '[0-9a-f]{64}' || true # not anonymous volumes
}

deletes_data() { [[ " $* " == *" -v "* || " $* " == *" --volumes "* ]] && [[ $* != *--dry-run* ]]; }

# Another application may share the project, and even the files that it was started with. Given only our files,
# Compose removes only what they define.
down_shared() {
  local data kept volume profiles=''
  data=$(member_data)
  if [ "$(container prometheus)" ] && ! has_foreign_monitoring; then profiles=,monitoring; fi
  use_our_files "$(data_size "$data")" "$data"
  COMPOSE_PROFILES=${OPTIONAL_SERVICES/|/,}$profiles compose_files down "$@"
  if deletes_data "$@"; then
    for volume in $(cluster_volumes); do docker volume rm "$volume" >/dev/null; done
    kept=$({ services -a; volumes; } | sort -u | xargs)
  else
    kept=$(services -a | xargs)
  fi
  [ -z "$kept" ] || echo "cluster: kept what is not part of the cluster: $kept" >&2
}

has_toxiproxy() { [[ $(inspect_members "$NETWORKS") == *"${PROJECT}_links"* ]]; }
all_services() { if has_toxiproxy; then echo toxiproxy; fi; all_members; }

in_state() { # PATTERN: the members, and Toxiproxy, whose containers are in such a state. Podman's filter rejects some
  containers -a --format "{{.State}} {{.Label \"$LABEL.service\"}}" | sed -nE "s/^($1) //p" | sort | grep -xF "$(all_services)" || true
}
stopped() { in_state 'created|exited|stopped'; }
removed() { all_services | grep -vxF "$(services -a)" || true; }
is_running() { [ "$(containers -q --filter status=running --filter "label=$LABEL.service=$1")" ]; }

need_toxiproxy() { has_toxiproxy || fail "the members run without Toxiproxy. To add it, run '$(typed down)', and start them without compose.direct.yaml"; }

links() { # `raftkv cluster`, in a container of its own, because any member may be down
  need_toxiproxy
  is_running toxiproxy || fail "Toxiproxy is not running, so all links are cut. To undo: $(typed heal)"
  docker run --rm --pull never --network "container:$(container toxiproxy)" "$(image)" cluster "$@" --toxiproxy=toxiproxy:8474
}

heal() {
  need_toxiproxy
  [ "$(container toxiproxy)" ] || start toxiproxy
  if ! { is_running toxiproxy && links heal; }; then
    echo "cluster: restarting Toxiproxy" >&2
    docker restart -t 1 "$(container toxiproxy)" >/dev/null
    links heal
  fi
  container_faults
}

list_fault() { [ -z "$2" ] || echo "$1: $(xargs <<<"$2"). $3"; } # STATE NAMES ADVICE

is_backed_up() { ! has_backup || services --filter status=running --filter health=healthy | grep -x continuous-backup >/dev/null; }

container_faults() {
  list_fault removed "$(removed)" "To undo: $(typed start)"
  list_fault stopped "$(stopped)" "To undo: $(typed start)"
  list_fault paused "$(in_state paused)" "To undo: $(typed resume)"
  list_fault restarting "$(in_state restarting)" "To see why: $(typed logs)"
  is_backed_up || echo "not backing up: continuous-backup. To start it again: $(typed_up). To see why: $(typed logs continuous-backup)"
}

faults() { # prints nothing if there are none
  local found
  container_faults
  has_toxiproxy && is_running toxiproxy || return 0
  if ! found=$(links faults 2>&1); then
    is_current "$(image)" || found+=$'\n'"The image has another version than this checkout. To update it: $(typed_up)"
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
      -* | toxiproxy | prometheus | grafana | continuous-backup | client-link) ;;
      *) word=$(members_named "$word") || exit; need_containers "$word" ;;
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
  # shellcheck disable=SC2001
  sed 's/ @\[.*//' <<<"$result" | sort
}

client() { # etcdctl|status ARGUMENT...: runs it in the first running member
  local first ports flags=-i
  first=$(members --filter status=running | head -1)
  [ "$first" ] || fail "no member is running. Run '$(typed start)' or '$(typed resume)'"
  # Unlike `docker port`, this also knows the port of a stopped member.
  ports=$(inspect_members "{{index .Config.Labels \"$LABEL.service\"}} "'{{range index .HostConfig.PortBindings "2379/tcp"}}{{.HostPort}}{{end}}')
  if [ -t 0 ] && [ -t 1 ]; then flags=-it; fi
  docker exec $flags "$(container "$first")" python3 -Ic "$(module client)" "$ports" "$@"
}

status() { # FLAG...
  local code=0
  client status "$@" || code=$?
  is_backed_up || ((code)) || code=6 # needs attention
  report_faults
  return $code
}

members_named() { # WORD...
  local word name
  for word in "$@"; do
    name=node${word#node}
    if [ "$word" = leader ]; then name=$(links leader) || exit; fi
    all_members | grep -xF "$name" >/dev/null ||
      fail "there is no member '$word'. Choose one of $(all_members | xargs), or leader" 2
    echo "$name"
  done
}

need_containers() { # SERVICE...
  local name
  for name in "$@"; do
    [ "$(container "$name")" ] || fail "the container of $name was removed. To create it again: $(typed start "$name")"
  done
}

control() { # DOCKER_COMMAND PAST_TENSE SERVICE...
  local name
  (($# > 2)) || { echo "no member needs to be $2"; return; }
  need_containers "${@:3}"
  for name in "${@:3}"; do
    docker "$1" "$(container "$name")" >/dev/null
    echo "$name $2"
  done
}

start() { # SERVICE...
  local name missing=''
  for name in "$@"; do [ "$(container "$name")" ] || missing+=" $name"; done
  if [ "$missing" ]; then
    need_compose
    load_project
    # With their dependencies, which also replace lost certificates.
    # shellcheck disable=SC2086
    compose_files up -d --no-recreate $missing >&2 || fail "Compose cannot create$missing. See '$(typed faults)'"
  fi
  control start started "$@"
}

COMMAND=${1:-}
case $COMMAND in
  -h | --help | help) usage; exit ;;
  '') usage; exit 2 ;;
  kill | pause) (($# > 1)) || misuse "$COMMAND needs a member" ;;
  query) (($# == 2)) || misuse "query needs one PromQL expression" ;;
  heal | faults | name) (($# == 1)) || misuse "$COMMAND takes no arguments" ;;
  start | resume) [[ " $* " != *" leader "* ]] || misuse "the leader is always running. To $COMMAND the former one, name no member" ;;
  up | down | status | logs | leader | etcdctl | isolate | split | cut | delay) ;;
  *) misuse "unknown command '$COMMAND'" ;;
esac
shift
need_docker
read_project_name
if [ "$COMMAND" = up ]; then up "$@"; exit; fi
find_project "$COMMAND" "$@"
[ -z "$PROJECT" ] || check_project
if [ "$COMMAND" = down ]; then
  if [ "$PROJECT" ]; then down "$@"; else echo "there is no cluster"; fi
  exit
fi
[ "$PROJECT" ] && [ "$(members -a)" ] || fail "there is no cluster${PROJECT:+ $PROJECT}. Start one: $(typed_up)"
case $COMMAND in kill | pause | start | resume) NAMES=$(members_named "$@") ;; esac

# shellcheck disable=SC2086
case $COMMAND in
  status | logs | query | heal) "$COMMAND" "$@" ;;
  name) echo "$PROJECT" ;;
  etcdctl) client etcdctl "$@" || { CODE=$?; report_faults; exit $CODE; } ;;
  faults) FOUND=$(faults) || { echo "$FOUND"; exit 1; }; echo "${FOUND:-no faults}" ;;
  kill) control kill killed $NAMES ;;
  pause) control pause paused $NAMES ;;
  start) start ${NAMES:-$(stopped; removed)} ;;
  resume) control unpause resumed ${NAMES:-$(in_state paused)} ;;
  *) links "$COMMAND" "$@" ;;
esac
