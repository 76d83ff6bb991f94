#!/usr/bin/env bash
# Runs a cluster with Compose, and breaks it. Needs only Docker or Podman, and Compose.
#
#   deploy/cluster.sh up [3|5]              build the image, and start the members, Toxiproxy, Prometheus and Grafana
#   deploy/cluster.sh down [-v]             stop everything; -v also deletes the data and the settings
#   deploy/cluster.sh remember              only write the settings of a running cluster into .env
#   deploy/cluster.sh status                the health of the cluster, and the faults in force
#   deploy/cluster.sh logs [-f] [MEMBER...] their logs; also takes the other services, and --tail=LINES
#   deploy/cluster.sh name                  the name of the Compose project that these commands act on
#   deploy/cluster.sh leader                the name of the leader
#   deploy/cluster.sh etcdctl|raftkv ARGUMENT...      runs it in the first running member
#   deploy/cluster.sh query PROMQL          ask Prometheus
#
#   deploy/cluster.sh isolate MEMBER...     cut all their links
#   deploy/cluster.sh split SIDE...         cut the links between sides such as 1,2; the other members are one more side
#   deploy/cluster.sh cut MEMBER MEMBER     cut one link
#   deploy/cluster.sh delay TIME [MEMBER [MEMBER]]    delay all links, those of a member, or one, by 50ms for example
#   deploy/cluster.sh heal                  restore all links, also client-link
#   deploy/cluster.sh kill|pause MEMBER...
#   deploy/cluster.sh start|resume [MEMBER...]        start also recreates a container that was removed
#   deploy/cluster.sh faults                the links that are cut or delayed, and the containers that do not run
#
# MEMBER is a number, a name, or the word leader: 2, node2, leader.
# Three and five members are separate clusters, each with its own data.
# `up` writes the project, its files and its variables into .env, so a plain `docker compose` means the same cluster.
# Settings for all members go into deploy/members.env, as lines such as ETCD_ELECTION_TIMEOUT=2000; `up` applies them.
# For COMPOSE_PROJECT_NAME, RAFTKV_ROOT_PASSWORD_FILE and the other variables, see docs/operations/containers.md.
#
#   NO_REGISTRY            if set, the images of Prometheus and Grafana are not pulled
#   COMPOSE, DOCKER        the commands; default `docker compose` and `docker`, or `podman` if there is no `docker`
set -euo pipefail

# shellcheck source=deploy/project.sh
. "$(dirname "$0")/project.sh"
# shellcheck source=deploy/settings.sh
. "$DEPLOY/settings.sh"

# shellcheck disable=SC2016
NETWORKS='{{range $name, $_ := .NetworkSettings.Networks}}{{println $name}}{{end}}'
A_RATE=instance:etcd_disk_wal_fsync_duration_seconds:p99_rate5m

usage() { sed -n '2,/^set /s/^# \{0,1\}//p' "$0"; }
misuse() { fail "$1. See $0 --help" 2; }
address() { docker port "$(container "$1")" "$2" | sed -n 1p || true; } # an override file may publish several, or none

name_project() { # SIZE, which may be empty: sets PROJECT for `up`, which may create it
  [ -z "$PROJECT" ] || return 0
  OWN_LINES_ONLY=$1 read_project_name
  if [ "$1" ]; then
    # COMPOSE_FILE may name a cluster of the other size.
    case $1:$PROJECT in ?: | 3:raftkv5 | 5:raftkv | 5:raftkv-tls) PROJECT=raftkv${1#3} ;; esac
    return
  fi
  # After `down`, a plain `up` returns to the three members if they have data.
  if [ -z "$PROJECT$(projects -a; PROJECT=$(current_project) members -a)" ]; then PROJECT=$(projects_with_data | sed -n /^raftkv$/p); fi
  find_project
  need_one_project up
  : "${PROJECT:=raftkv}"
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
wants_monitoring() { ! is_given COMPOSE_PROFILES || is_enabled prometheus; }
not_running() { fail "the members are running, but $1 is not. Logs: $(typed logs "$1")"; }

up() {
  local size='' build='' word endpoints='' urls='' # `monitor` adds to urls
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
  [ -z "$build" ] || is_given RAFTKV_COMPILED || export RAFTKV_COMPILED=''
  load_project "$size"
  check_ports
  for word in "${OVERRIDES[@]}"; do
    [[ ! -f $word || -z $FILES || $FILES == *"${word##*/}"* ]] || note "${word##*/} is not in the COMPOSE_FILE of $PROJECT, and is not applied"
  done
  [ "$(known_mounts)$FOUND_DATA" ] || [[ $(data_source node1) != "${PROJECT}_"* ]] ||
    note "$PROJECT starts empty$(projects_with_data | sed "/^$PROJECT\$/d; s/.*/. & keeps its own data/" | tr -d '\n')"
  if [[ $build || -d $TOP/raftkv && $(configured services.node1.image) == raftkv:local* ]]; then
    compose_files build node1 >&2 || fail "the image cannot be built. To use an earlier one: docker compose up -d --wait"
  fi
  check_settings
  remember
  # shellcheck disable=SC2046
  compose_files up -d --wait $(configured_members) ||
    fail "the members are not ready. See '$(typed faults)' and '$(typed logs)'. If a port is taken, see Compose in docs/operations/troubleshooting.md"
  if wants_backup || is_enabled continuous-backup; then start_backup || not_running continuous-backup; fi
  if is_running client-link || is_enabled client-link; then compose_files up -d --wait client-link || not_running client-link; fi
  if wants_monitoring; then
    monitor prometheus 9090 RAFTKV_PROMETHEUS_PORT
    monitor grafana 3000 RAFTKV_GRAFANA_PORT
    # Rates miss whatever happens before the first scrape, and leave out a member until its second.
    [ -z "$(container prometheus)" ] ||
      (query "sum(up{job='etcd'} and on (instance) $A_RATE) >= $(members | wc -l)") >/dev/null 2>&1 ||
      note "Prometheus does not reach all members yet. See: $(typed query up)"
  fi
  remember # with the services and ports that it has got
  delete_old_record
  for word in $(members); do endpoints+=,$(address "$word" 2379); done
  printf '\nendpoints   %s\n' "${endpoints#,}"
  printf 'console     %s://%s/console\n' "$(configured services.node1.ETCD_ADVERTISE_CLIENT_URLS | cut -d: -f1)" "$(address node1 2379)"
  if has_toxiproxy; then printf 'toxiproxy   http://%s\n' "$(address toxiproxy 8474)"; fi
  if is_running client-link; then printf 'link        http://127.0.0.1:%s\n' "$(configured services.client-link.published | sed -n 1p)"; fi
  printf %s "$urls"
}

# The cluster is useful without the monitoring, so neither an image that cannot be pulled nor a taken port is a failure.
monitor() { # SERVICE PORT VARIABLE
  local image result remark='' start=(compose_files --profile monitoring up -d --no-deps)
  image=$(configured "services.$1.image")
  if ! docker image inspect "$image" >/dev/null 2>&1 && { [ "${NO_REGISTRY:-}" ] || ! docker pull "$image" >&2; }; then
    result='not started: its image cannot be pulled'
  else
    # With port 0 Docker picks a free one. If the port was not the cause, the second attempt shows the error.
    if ! "${start[@]}" "$1" >/dev/null 2>&1; then
      remark=" (port $(configured "services.$1.published") is taken; $3 chooses another)"
      export "$3=0"
    fi
    "${start[@]}" --wait "$1" >&2 || not_running "$1"
    result=http://$(address "$1" "$2")$remark
  fi
  urls+=$(printf '%-11s %s' "$1" "$result")$'\n'
}

down() {
  local elsewhere volume
  need_compose
  elsewhere=$(data_elsewhere)
  if [ "$(members -a)" ]; then remember_containers; fi
  if deletes_cluster "$@" || [ -z "$(members -a)" ]; then FOUND_DATA=$(member_data); fi
  # Another application may share the project, and even its files. Given only ours, Compose removes only what they define.
  FILES=$(our_files "$(kind "$(peer_urls)$FOUND_DATA")") compose_files --profile '*' down "$@"
  deletes_cluster "$@" || { note "to start it again: $(typed_up)"; return; }
  # Also those that the user's files define. Compose succeeds although it keeps one that another container uses.
  for volume in $(volume_names); do
    [[ $volume =~ _(data[1-5]|tls[1-3]|tls-client|authority|continuous-backup)$ || $FOUND_DATA == *"$volume "* ]] || continue
    docker volume rm "$volume" >/dev/null || fail "$volume was not deleted. To see what uses it: ${DOCKER:-docker} ps -a --filter volume=$volume"
  done
  delete_old_record
  # Without our lines, a plain `docker compose` means the cluster that the user's files name, which needs its own again.
  [ -z "$(remembered_lines)" ] || write_env '' "$(current_project | grep -vx "$PROJECT" || FILES='' name_by_files)"
  [ -z "$(parts)" ] || note "kept what is not part of the cluster: $(parts | xargs)"
  [ -z "$elsewhere" ] || note "kept the data that is not in volumes of the project:"$'\n'"$elsewhere"
}

deletes_cluster() { [[ " $* " =~ \ (-v|--volumes)\  && ! $* =~ --dry-run|node[0-9]|toxiproxy|certificates|$OPTIONAL_SERVICES ]]; }

has_toxiproxy() { [[ $(inspect_members "$NETWORKS") == *"${PROJECT}_links"* ]]; }
all_members() { { members -a; peer_urls | grep -oE 'node[0-9]+' || true; } | sort -u; } # also those that were removed
all_services() { if has_toxiproxy; then echo toxiproxy; fi; all_members; services -a | grep -x client-link || true; }

in_state() { # PATTERN: the services whose containers are in such a state. Podman's filter rejects some
  containers -a --format "{{.State}} {{.Label \"$LABEL.service\"}}" | sed -nE "s/^($1) //p" | sort | grep -xF "$(all_services)" || true
}
stopped() { in_state 'created|exited|stopped'; }
removed() { all_services | grep -vxF "$(services -a)" || true; }
is_running() { [ "$(containers -q --filter status=running --filter "label=$LABEL.service=$1")" ]; }

need_toxiproxy() { has_toxiproxy || fail "the members run without Toxiproxy. To add it: $(typed down) && COMPOSE_FILE= $(typed_up)"; }

links() { # `raftkv cluster`, in a container of its own, because any member may be down
  need_toxiproxy
  is_running toxiproxy || fail "Toxiproxy is not running, so all links are cut. To undo: $(typed heal)"
  docker run --rm --pull never --network "container:$(container toxiproxy)" \
    "$(inspect_members '{{.Config.Image}}' | sed -n 1p)" cluster "$@" --toxiproxy=toxiproxy:8474
}

# shellcheck disable=SC2016
client_link() { docker exec "$(container client-link)" sh -c 'raftkv link "$0" --address="127.0.0.1:${PORTS%-*}"' "$1"; } # VERB

heal() {
  if is_running client-link; then
    client_link heal >/dev/null
    has_toxiproxy || { echo "client-link is not cut or delayed"; container_faults; return; }
  fi
  need_toxiproxy
  [ "$(container toxiproxy)" ] || start toxiproxy
  if ! { is_running toxiproxy && links heal; }; then
    note "restarting Toxiproxy"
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
  if is_running client-link; then
    found=$(client_link status 2>&1) || fail "$found"
    list_fault client-link "$(sed -nE '/no fault$/d; s|.* -> .*//([^:]*):[0-9]+  (.*)|\1 (\2)|p' <<<"$found")" "To undo: $(typed heal)"
  fi
  has_toxiproxy && is_running toxiproxy || return 0
  found=$(links faults 2>&1) || fail "$found"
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
  compose -p "$PROJECT" logs ${words[@]+"${words[@]}"}
}

query() { # A rate needs two scrapes, so just after the start or the first write the query is retried.
  local id result until nan_until=$((SECONDS + 15))
  id=$(containers -q --filter "label=$LABEL.service=prometheus")
  [ "$id" ] || fail "Prometheus is not running. '$(typed_up)' starts it"
  while true; do
    result=$(docker exec "$id" promtool query instant http://localhost:9090 "$1")
    # NaN is also the final result on an idle cluster, so it gets only a scrape and a rule evaluation.
    if [ "$result" ] && { [[ $result != *NaN* ]] || ((SECONDS >= nan_until)); }; then break; fi
    [ "${until:-}" ] || note "no result yet, waiting for more scrapes"
    ((SECONDS < ${until:=$((SECONDS + 30))})) || fail "no series matches"
    sleep 2
  done
  # shellcheck disable=SC2001
  sed 's/ @\[.*//' <<<"$result" | sort
}

client() { # etcdctl|raftkv|status ARGUMENT...: runs it in the first running member
  local first ports flags=-i
  first=$(members --filter status=running | head -1)
  [ "$first" ] || fail "no member is running. Run '$(typed start)' or '$(typed resume)'"
  # Unlike `docker port`, this also knows the port of a stopped member.
  ports=$(inspect_members "{{index .Config.Labels \"$LABEL.service\"}} "'{{range index .HostConfig.PortBindings "2379/tcp"}}{{.HostPort}}{{end}}')
  if [ -t 0 ] && [ -t 1 ]; then flags=-it; fi
  docker exec $flags "$(container "$first")" python3 -Ic "$(cat "$DEPLOY/in_image/client.py")" "$ports" "$@"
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
    load_project ''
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
  heal | faults | name | remember) (($# == 1)) || misuse "$COMMAND takes no arguments" ;;
  start | resume) [[ " $* " != *" leader "* ]] || misuse "the leader is always running. To $COMMAND the former one, name no member" ;;
  up | down | status | logs | leader | etcdctl | raftkv | isolate | split | cut | delay) ;;
  *) misuse "unknown command '$COMMAND'" ;;
esac
shift
need_docker
set_aside_our_lines
if [ "$COMMAND" = up ]; then up "$@"; exit; fi
read_project_name
if [ "$COMMAND" = down ] && deletes_cluster "$@"; then find_project_to_overwrite; else find_project; fi
need_one_project "$COMMAND" "$@"
[ -z "$PROJECT" ] || check_project
if [ "$COMMAND" = down ]; then
  if [ "$PROJECT" ]; then down "$@"; else echo "there is no cluster"; fi
  exit
fi
[ "$PROJECT" ] && [ "$(members -a)" ] || fail "there is no cluster. Start one: $(typed_up)"
case $COMMAND in kill | pause | start | resume) NAMES=$(members_named "$@") ;; esac

# shellcheck disable=SC2086
case $COMMAND in
  status | logs | query | heal) "$COMMAND" "$@" ;;
  name) echo "$PROJECT" ;;
  remember)
    need_compose; load_project ''; remember
    [ "$(current_project)" = "$PROJECT" ] && echo "a plain 'docker compose' now means $PROJECT" ;;
  etcdctl | raftkv) client "$COMMAND" "$@" || { CODE=$?; report_faults; exit $CODE; } ;;
  faults) FOUND=$(faults) || { echo "$FOUND"; exit 1; }; echo "${FOUND:-no faults}" ;;
  kill) control kill killed $NAMES ;;
  pause) control pause paused $NAMES ;;
  start) start ${NAMES:-$(stopped; removed)} ;;
  resume) control unpause resumed ${NAMES:-$(in_state paused)} ;;
  *) links "$COMMAND" "$@" ;;
esac
