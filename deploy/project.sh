# Sourced by cluster.sh and restore.sh: what a Compose project has, and whether it is a raftkv cluster.
# These scripts also run on macOS, with bash 3.2 and BSD tools.
# shellcheck shell=bash

DEPLOY=$(dirname "$0")
TOP=$(CDPATH='' cd "$DEPLOY/.." && pwd)
PEER_URL='https?://node[0-9]+\.peer\.internal'
LABEL=com.docker.compose
PROJECT=${COMPOSE_PROJECT_NAME:-}
DEFAULT_NAMES='raftkv|raftkv5|raftkv-tls'
OPTIONAL_SERVICES='prometheus|grafana|continuous-backup|client-link'
[ "${DOCKER:-}" ] || type -P docker >/dev/null || ! type -P podman >/dev/null || DOCKER=podman
export PODMAN_COMPOSE_WARNING_LOGS=false # or Podman names its provider at every call
unset COMPOSE_REMOVE_ORPHANS # they may be another application's containers

note() { echo "$(basename "$0" .sh): $1" >&2; }
fail() { note "$1"; exit "${2:-1}"; }
# Not `command`: if that fails, bash 3.2 exits under `set -e`, even in a condition.
# shellcheck disable=SC2086
docker() { env ${DOCKER:-docker} "$@"; }
compose() { (cd "$TOP" && ${COMPOSE:-docker compose} "$@"); }
# A command for the user to type, which acts on the same project.
typed() { echo "${COMPOSE_PROJECT_NAME:+COMPOSE_PROJECT_NAME=$PROJECT }$DEPLOY/cluster.sh $*"; }
typed_up() { # for a cluster that is down, a plain `up` may mean the project raftkv
  case $PROJECT in
    '' | raftkv) typed up ;;
    raftkv5) typed up 5 ;;
    *) COMPOSE_PROJECT_NAME=$PROJECT typed up ;;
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
  compose version >/dev/null 2>&1 ||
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
peer_urls() { inspect_members '{{.Config.Env}}' | grep -oE "$PEER_URL" || true; }
volume_names() { docker volume ls -q --filter "label=$LABEL.project=$PROJECT" | sort; }
parts() { { services -a; volume_names | sed "s/^${PROJECT}_//"; } | sort -u; }

projects() { # [-a]: those with a default name that have members
  of_services "$@" --format "{{.Label \"$LABEL.project\"}} {{.Label \"$LABEL.service\"}}" |
    sed -nE "s/^($DEFAULT_NAMES) node[0-9]+\$/\\1/p" | sort -u
}

projects_with_data() {
  local name
  for name in ${DEFAULT_NAMES//|/ }; do PROJECT=$name volume_names | sed -n "1s/.*/$name/p" || return; done
}

any_image() { # of raftkv, for a project that may have no containers
  local name ours=raftkv:local${MYPYC_OPT_LEVEL:-} # as in compose.yaml
  for name in $(inspect_members '{{.Config.Image}}') "$ours" $(compose config --images node1 2>/dev/null | grep -v toxiproxy); do
    if docker image inspect "$name" >/dev/null 2>&1; then echo "$name"; return; fi
  done
  compose -p "$PROJECT" -f deploy/compose.yaml build node1 >&2 || fail "the image cannot be built"
  echo "$ours"
}

member_data() { # lines of a volume of the project, and a peer URL of the member that has its data there
  local volume image mounts=()
  for volume in $(volume_names | grep -vE "_($OPTIONAL_SERVICES)\$"); do mounts+=(-v "$volume:/volumes/$volume:ro"); done
  [ "${mounts[0]:-}" ] || return 0
  image=$(any_image) || exit
  docker run --rm --pull never --network none --user 0 "${mounts[@]}" --entrypoint grep "$image" \
    -rzoE --include=identity --include=data.mdb -a "$PEER_URL" /volumes | tr '\0' '\n' | sed -E 's|^/volumes/([^/]*)/.*:(https?:)|\1 \2|' ||
    ((PIPESTATUS[0] == 1)) || fail "the volumes of $PROJECT cannot be read, so nothing was changed"
}

our_services() { # those of its containers that have a label of compose.yaml
  containers -a --format "{{.Label \"$LABEL.service\"}} {{.Labels}}" | sed -n 's/ .*raftkv\.variable\..*//p' | sort
}

# Whether the project is a cluster, or does not exist yet. Names do not prove that: many applications have a node1, a
# data1 or a grafana.
is_cluster() {
  [ -z "$(comm -23 <(services -a | grep -xE 'grafana|prometheus') <(our_services))" ] || return 1
  if [ "$(members -a)" ]; then [ "$(peer_urls)" ]; return; fi
  # Without members, it is what `down`, a failed `up` or a removal by hand has left.
  [[ $PROJECT =~ ^($DEFAULT_NAMES)$ ]] || [ -z "$(parts)" ] || [ "$(remembered_lines)$(known_mounts)$(our_services)" ] ||
    [ "$(member_data)" ] || has_our_volume
}

has_our_volume() { # one that our image has created, even if its data is missing or corrupt
  volume_names | grep -x "${PROJECT}_data1" >/dev/null || return 1
  docker run --rm --pull never --network none -v "${PROJECT}_data1:/data:ro" --entrypoint sh "$(any_image)" \
    -c '[ -O /data ] && { [ -d /data/member ] || ! ls /data | grep -qvE "^(before-|restored)"; }'
}

check_project() {
  local remedy="Give the cluster another name with COMPOSE_PROJECT_NAME"
  if is_cluster; then return 0; fi
  [ "$PROJECT" != "${COMPOSE_PROJECT_NAME:-}" ] || remedy="COMPOSE_PROJECT_NAME selects it. Run: unset COMPOSE_PROJECT_NAME"
  fail "the Compose project $PROJECT is not a raftkv cluster (it has $(parts | xargs)), so nothing was changed. $remedy"
}
