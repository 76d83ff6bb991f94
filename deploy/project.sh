# Sourced by cluster.sh and restore.sh: finds a Compose project, and checks that it is a raftkv cluster.
# These scripts also run on macOS, with bash 3.2 and BSD tools.
# shellcheck shell=bash

DEPLOY=$(dirname "$0")
LABEL=com.docker.compose
PROJECT=${COMPOSE_PROJECT_NAME:-}
DEFAULT_NAMES='raftkv(5|-tls)?'
[ "${DOCKER:-}" ] || type -P docker >/dev/null || ! type -P podman >/dev/null || DOCKER=podman
unset COMPOSE_REMOVE_ORPHANS # they may be another application's containers

fail() { echo "$(basename "$0" .sh): $1" >&2; exit "${2:-1}"; }
# Not `command`: if that fails, bash 3.2 exits under `set -e`, even in a condition.
docker() { env ${DOCKER:-docker} "$@"; }
compose() { ${COMPOSE:-docker compose} -p "$PROJECT" "$@"; }
# A command for the user to type, which acts on the same project.
typed() { echo "${COMPOSE_PROJECT_NAME:+COMPOSE_PROJECT_NAME=$PROJECT }$DEPLOY/cluster.sh $*"; }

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

containers() { docker ps --filter "label=$LABEL.project=$PROJECT" --filter "label=$LABEL.oneoff=False" "$@"; }
container() { containers -aq --filter "label=$LABEL.service=$1"; }
services() { containers "$@" --format "{{.Label \"$LABEL.service\"}}" | sort; }
members() { services "$@" | grep -xE 'node[0-9]+' || true; }
inspect_members() { # TEMPLATE: its output for each member
  local ids
  ids=$(containers -a --format "{{.Label \"$LABEL.service\"}} {{.ID}}" | sed -nE 's/^node[0-9]+ //p')
  # shellcheck disable=SC2086
  [ -z "$ids" ] || docker inspect -f "$1" $ids
}
volumes() { docker volume ls -q --filter "label=$LABEL.project=$PROJECT" | sed "s/^${PROJECT}_//" | sort; }
has_volume() { volumes | grep -x "$1" >/dev/null; }
data_size() { volumes | grep -cxE 'data[1-5]' || true; }

projects() { docker ps "$@" --format "{{.Label \"$LABEL.project\"}}" | grep -xE "$DEFAULT_NAMES" | sort -u || true; }
projects_with_data() { docker volume ls -q | sed -n 's/_data1$//p' | grep -xE "$DEFAULT_NAMES" | sort || true; }

find_project() { # ARGUMENT...: the running one, or else one that is stopped, or else one that has left its data
  local name choices=''
  : "${PROJECT:=$(projects)}" "${PROJECT:=$(projects -a)}" "${PROJECT:=$(projects_with_data)}"
  [[ $PROJECT == *$'\n'* ]] || return 0
  for name in $PROJECT; do choices+=$'\n'"  COMPOSE_PROJECT_NAME=$name $0$(printf ' %q' "$@")"; done
  fail "there are several clusters. Choose one:$choices"
}

choose_files() { # SIZE: sets FILES to the flags of Compose for a cluster of that size, with TLS if the project has it
  FILES=(-f "$DEPLOY/compose.yaml")
  if [ "$1" = 5 ]; then FILES=(-f "$DEPLOY/compose.5.yaml"); fi
  if has_volume tls1; then FILES+=(-f "$DEPLOY/compose.tls.yaml"); fi
}

build_image() { compose -f "$DEPLOY/compose.yaml" build node1 >&2 || fail "the image cannot be built"; }

# Whether the project has members or their data. Names do not prove that: many applications have a node1 or a data1.
is_cluster() {
  local settings
  settings=$(inspect_members '{{.Config.Env}}') || return 1
  if [ "$settings" ]; then grep -F //node1.peer.internal: <<<"$settings" >/dev/null; return; fi
  # What a failed `up`, a removal by hand or a `down` without the profile has left.
  if { [[ $PROJECT =~ ^$DEFAULT_NAMES$ ]] || has_our_prometheus; } && [ -z "$(foreign_parts)" ]; then return 0; fi
  has_volume data1 || return 1
  docker image inspect raftkv:local >/dev/null 2>&1 || build_image
  # shellcheck disable=SC2016
  docker run --rm --pull never --network none -v "${PROJECT}_data1:/data:ro" --entrypoint sh raftkv:local \
    -c '[ -O /data ] && { [ -d /data/member ] || ! ls /data | grep -qvE "^(before-|restored)"; }'
}

has_our_prometheus() {
  local id
  id=$(container prometheus)
  [ "$id" ] && docker inspect -f '{{.Mounts}}' "$id" | grep -F deploy/prometheus/targets/members. >/dev/null
}

# The containers and volumes that none of our files defines.
foreign_parts() {
  { services -a; volumes; } |
    grep -vxE 'node[0-9]+|toxiproxy|prometheus|grafana|certificates|data[1-5]|tls[1-3]|tls-client|authority' | xargs || true
}

check_project() { # fails unless the project is a cluster, or does not exist yet
  local parts remedy="Give the cluster another name with COMPOSE_PROJECT_NAME"
  if is_cluster; then return 0; fi
  parts=$({ services -a; volumes; } | sort -u | xargs) || fail "Docker cannot list the project $PROJECT"
  [ "$parts" ] || return 0
  [ "$PROJECT" != "${COMPOSE_PROJECT_NAME:-}" ] || remedy="COMPOSE_PROJECT_NAME selects it. Run: unset COMPOSE_PROJECT_NAME"
  fail "the Compose project $PROJECT is not a raftkv cluster (it has $parts), so nothing was changed. $remedy"
}
