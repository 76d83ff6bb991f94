# Sourced by cluster.sh and restore.sh: finds a Compose project, and checks that it is a raftkv cluster.
# These scripts also run on macOS, with bash 3.2 and BSD tools.
# shellcheck shell=bash

DEPLOY=$(dirname "$0")
TOP=$(CDPATH='' cd "$DEPLOY/.." && pwd)
TOP_FILES=("$TOP/.env" "$TOP"/{docker-,}compose.override.{yaml,yml}) # Compose reads these without being told
PEER_URL='https?://node[0-9]+\.peer\.internal'
LABEL=com.docker.compose
LOCAL_IMAGE=raftkv:local${MYPYC_OPT_LEVEL:-} # as in compose.yaml
PROJECT=${COMPOSE_PROJECT_NAME:-}
DEFAULT_NAMES='raftkv|raftkv5|raftkv-tls'
OPTIONAL_SERVICES='continuous-backup|client-link'
[ "${DOCKER:-}" ] || type -P docker >/dev/null || ! type -P podman >/dev/null || DOCKER=podman
export PODMAN_COMPOSE_WARNING_LOGS=false # or Podman names its provider at every call
unset COMPOSE_REMOVE_ORPHANS # they may be another application's containers
if [ "${COMPOSE_FILE:-}" ] && ! (cd "$TOP" && [ -e "${COMPOSE_FILE%%:*}" ]); then unset COMPOSE_FILE; fi # another application's

fail() { echo "$(basename "$0" .sh): $1" >&2; exit "${2:-1}"; }
# Not `command`: if that fails, bash 3.2 exits under `set -e`, even in a condition.
# shellcheck disable=SC2086
docker() { env ${DOCKER:-docker} "$@"; }
compose() { ${COMPOSE:-docker compose} -p "$PROJECT" "$@"; }
compose_at_top() { (cd "$TOP" && compose "$@"); }
# A command for the user to type, which acts on the same project.
typed() { echo "${COMPOSE_PROJECT_NAME:+COMPOSE_PROJECT_NAME=$PROJECT }$DEPLOY/cluster.sh $*"; }
typed_up() { # for a cluster that is down, a plain `up` means the project raftkv
  case $PROJECT in
    raftkv5) typed up 5 "$@" ;;
    raftkv-tls) COMPOSE_PROJECT_NAME=$PROJECT typed up "$@" ;;
    *) typed up "$@" ;;
  esac
}

need_docker() {
  local error code=0 otherwise="On Linux, 'make cluster' needs no Docker"
  error=$(docker version 2>&1 >/dev/null) || code=$?
  case $code:$error in
    0:*) ;;
    127:*) fail "${DOCKER:-docker} is not installed. See https://docs.docker.com/get-docker/. $otherwise" ;;
    *[Pp]"ermission denied"*)
      echo "$error" >&2
      fail "you may not use Docker's socket. Run 'sudo usermod -aG docker \$USER' and log in again, or use sudo" ;;
    *)
      [ -z "$error" ] || echo "$error" >&2
      fail "no Docker daemon responds (${DOCKER:-docker} version). Start it. $otherwise" ;;
  esac
}

need_compose() {
  ${COMPOSE:-docker compose} version >/dev/null 2>&1 ||
    fail "Docker Compose is missing ('${COMPOSE:-${DOCKER:-docker} compose} version' fails). Install the plugin, 2.24.4 or newer: https://docs.docker.com/compose/install/"
}

# A container of `docker run` inherits the project and the service from the image's labels, but not this one.
of_services() { docker ps --filter "label=$LABEL.oneoff=False" "$@"; }
containers() { of_services --filter "label=$LABEL.project=$PROJECT" "$@"; }
container() { containers -aq --filter "label=$LABEL.service=$1"; }
services() { containers "$@" --format "{{.Label \"$LABEL.service\"}}" | sort; }
members() { services "$@" | grep -xE 'node[0-9]+' || true; }
inspect_members() { # TEMPLATE: its output for each member
  local ids
  ids=$(containers -a --format "{{.Label \"$LABEL.service\"}} {{.ID}}" | sed -nE 's/^node[0-9]+ //p')
  # shellcheck disable=SC2086
  [ -z "$ids" ] || docker inspect -f "$1" $ids
}
volume_names() { docker volume ls -q --filter "label=$LABEL.project=$PROJECT" | sort; }
volumes() { volume_names | sed "s/^${PROJECT}_//"; }
has_volume() { volumes | grep -x "$1" >/dev/null; }

# The image of the members, which also runs our commands. Without members, the one that they would get.
image() {
  local name
  for name in $(inspect_members '{{.Config.Image}}') "$LOCAL_IMAGE"; do has_image "$name" && return; done
  for name in $(top_images); do has_image "$name" && return; done
  if top_images | grep -xF "$LOCAL_IMAGE" >/dev/null; then
    compose_at_top build node1
  else
    compose -f "$DEPLOY/compose.yaml" build node1
  fi >&2 || fail "the image cannot be built"
  echo "$LOCAL_IMAGE"
}
has_image() { docker image inspect "$1" >/dev/null 2>&1 && echo "$1"; }
top_images() { compose_at_top config --images node1 2>/dev/null | grep -v toxiproxy || true; }

# Its text is an argument of python3, because a container may be unable to read the checkout.
module() { cat "$DEPLOY/in_image/$1.py"; }

run_module() { # MODULE ARGUMENT DOCKER_FLAG...
  local name
  name=$(image) || exit
  docker run --rm --pull never --network none "${@:3}" --entrypoint python3 "$name" -Ic "$(module "$1")" "$2"
}

member_data() { # a line for each volume that has a member's data: its name, and the peer URLs in that data
  local volume mounts=()
  for volume in $(volume_names); do mounts+=(-v "$volume:/volumes/$volume:ro"); done
  [ -z "${mounts[0]:-}" ] || run_module volumes /volumes --user 0 "${mounts[@]}" ||
    fail "the volumes of $PROJECT cannot be read, so nothing was changed"
}
cluster_volumes() { member_data | awk 'NF > 1 { print $1 }'; }

# If the data is not in the project's volumes, `down` leaves an empty volume whose labels say where it is.
marker() { echo "${PROJECT}_data-is-elsewhere"; }
marked() { docker volume inspect -f "{{index .Labels \"raftkv.$1\"}}" "$(marker)" 2>/dev/null || true; }

projects() { of_services "$@" --format "{{.Label \"$LABEL.project\"}}" | sed -nE "/^($DEFAULT_NAMES)\$/p" | sort -u; }
projects_with_data() {
  local name
  for name in ${DEFAULT_NAMES//|/ }; do PROJECT=$name volume_names | sed -n "1s/.*/$name/p" || return; done
}

read_project_name() { # sets PROJECT if .env, an override file or COMPOSE_FILE renames the project of this checkout
  local config
  [ -z "$PROJECT" ] || return 0
  [ "${COMPOSE_FILE:-}$(grep -shE '^name:|^[^#]*COMPOSE_(PROJECT_NAME|FILE) *[=:]' "${TOP_FILES[@]}")" ] || return 0
  need_compose
  config=$(cd "$TOP" && ${COMPOSE:-docker compose} config) ||
    fail "Compose rejects the files of this checkout. Correct them, or name the cluster with COMPOSE_PROJECT_NAME"
  if [[ $config =~ $PEER_URL ]]; then PROJECT=$(project_name <<<"$config" | sed /^raftkv$/d); fi
}
project_name() { sed -n 's/^name: //p' | tr -d "\"'"; } # not in in_image/, since there may be no image yet

find_project() { # ARGUMENT...: the running one, or else one that is stopped, or else one that has left its data
  local name choices=''
  [ "$PROJECT" ] || PROJECT=$(projects)
  [ "$PROJECT" ] || PROJECT=$(projects -a)
  [ "$PROJECT" ] || PROJECT=$(projects_with_data)
  [[ $PROJECT == *$'\n'* ]] || return 0
  for name in $PROJECT; do choices+=$'\n'"  COMPOSE_PROJECT_NAME=$name $0$(printf ' %q' "$@")"; done
  fail "there are several clusters. Choose one:$choices"
}

# Whether the project has members or their data. Names do not prove that: many applications have a node1 or a data1.
is_cluster() {
  local settings
  settings=$(inspect_members '{{.Config.Env}}') || return 1
  if [ "$settings" ]; then grep -F //node1.peer.internal: <<<"$settings" >/dev/null; return; fi
  # What a failed `up`, a removal by hand or a `down` without the profile has left.
  if { [[ $PROJECT =~ ^($DEFAULT_NAMES)$ ]] || has_our_prometheus || has_volume continuous-backup; } && [ -z "$(foreign_parts)" ]; then return 0; fi
  [ "$(marked mounts)$(cluster_volumes)" ] || has_our_volume
}

has_our_volume() { # one that our image has created, even if its data is missing or corrupt
  has_volume data1 || return 1
  # shellcheck disable=SC2016
  docker run --rm --pull never --network none -v "${PROJECT}_data1:/data:ro" --entrypoint sh "$(image)" \
    -c '[ -O /data ] && { [ -d /data/member ] || ! ls /data | grep -qvE "^(before-|restored)"; }'
}

has_our_prometheus() {
  local id
  id=$(container prometheus)
  [ "$id" ] && docker inspect -f '{{.Mounts}}' "$id" | grep -F deploy/prometheus/targets/members. >/dev/null
}

# The containers and volumes that none of our files defines, except volumes to which the user has moved the data.
foreign_parts() {
  local parts
  parts=$({ services -a; volumes; } |
    grep -vxE "node[0-9]+|toxiproxy|prometheus|grafana|$OPTIONAL_SERVICES|certificates|data[1-5]|tls[1-3]|tls-client|authority") || return 0
  comm -23 <(sort <<<"$parts") <(cluster_volumes | sed "s/^${PROJECT}_//" | sort) | xargs
}

check_project() { # fails unless the project is a cluster, or does not exist yet
  local parts remedy="Give the cluster another name with COMPOSE_PROJECT_NAME"
  if is_cluster; then return 0; fi
  parts=$({ services -a; volumes; } | sort -u | xargs) || fail "Docker cannot list the project $PROJECT"
  [ "$parts" ] || return 0
  [ "$PROJECT" != "${COMPOSE_PROJECT_NAME:-}" ] || remedy="COMPOSE_PROJECT_NAME selects it. Run: unset COMPOSE_PROJECT_NAME"
  fail "the Compose project $PROJECT is not a raftkv cluster (it has $parts), so nothing was changed. $remedy"
}
