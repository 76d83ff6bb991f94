#!/usr/bin/env bash
# Restores a backup to all members of a Compose project.
#
#   deploy/restore.sh backup.db                            to the cluster that deploy/cluster.sh controls
#   deploy/restore.sh backup.db FLAGS OF docker compose    for example -p blue -f deploy/compose.5.yaml
#
# First it creates the new data of every member, while the cluster keeps serving. Then it stops all members and starts
# them with the new data. The old data stays in each volume, in a directory `before-...`.
#
#   COMPOSE_PROJECT_NAME, COMPOSE, DOCKER   as for deploy/cluster.sh
set -euo pipefail

if [ $# = 0 ] || [[ $1 == -* ]]; then
  sed -n '2,/^set /s/^# \{0,1\}//p' "$0"
  exit 2
fi
# shellcheck source=deploy/project.sh
. "$(dirname "$0")/project.sh"
# shellcheck source=deploy/started.sh
. "$DEPLOY/started.sh"
BACKUP=$1
shift
ONLY_A_NAME='^(-p|--project-name)[ =]?[^ ]+$'

choose_project() { # FLAG...: sets PROJECT, and reads its files
  local running
  if [ $# = 0 ]; then
    read_project_name
    find_project "$BACKUP"
    : "${PROJECT:=raftkv}"
    check_project
    load_project ''
    return
  fi
  FLAGS=("$@")
  PROJECT=$(${COMPOSE:-docker compose} "$@" config | project_name) || fail "Compose rejects the flags"
  check_project
  running=$(projects | head -1)
  # A project that is named only by its file is probably not the one meant while another one runs.
  [ -z "$running" ] || [ "$(members)${COMPOSE_PROJECT_NAME:-}" ] || [[ " $*" == *" -p"* || " $*" == *" --project-name"* ]] ||
    fail "these flags select $PROJECT, but $running is running. Omit them to restore $running, or add -p $PROJECT"
  COMPOSE_PROJECT_NAME=$PROJECT # for the commands that messages suggest
  if [[ $* =~ $ONLY_A_NAME ]]; then
    FLAGS=()
    load_project ''
  else
    load_given_files
  fi
}

load_given_files() {
  local data size
  [ -z "$(members -a)" ] || use_started_variables
  read_config
  data=$(member_data)
  size=$(data_size "$data")
  [ -z "$size" ] || [ "$size" = "$(configured size)" ] ||
    fail "$PROJECT has the data of $size members, but the files define another number. Omit the -f flags"
  # Without containers, only the user knows which data is meant, and has said so.
  [ -z "$(members -a)" ] || check_data_stays
}

[ -r "$BACKUP" ] || fail "$BACKUP cannot be read"
need_docker
need_compose
choose_project "$@"
check_password_is_passed
MEMBERS=$(configured members)
[ "$MEMBERS" ] || fail "the files define no members"
for member in $MEMBERS; do
  in_volume "$member" prepare <"$BACKUP" || {
    for prepared in $MEMBERS; do in_volume "$prepared" clean </dev/null || true; done
    echo "restore: $member cannot restore the backup. Nothing was changed, and the cluster keeps running." >&2
    exit 1
  }
  echo "$member: new data is ready"
done
# shellcheck disable=SC2086
compose_files stop $MEMBERS
for member in $MEMBERS; do
  in_volume "$member" swap </dev/null || {
    echo "restore: $member cannot switch to its new data, and the cluster is stopped. Run this command again." >&2
    exit 1
  }
done
# shellcheck disable=SC2086
compose_files up -d --wait $MEMBERS ||
  fail "the members have the restored data, but are not ready. See '$(typed faults)' and '$(typed logs)'"
RESTORE_CODE=0
if has_backup && ! start_backup; then
  echo "restore: the restored cluster is not backed up. Has root another password now? See: $(typed logs continuous-backup)" >&2
  RESTORE_CODE=1
fi
echo "All members of $PROJECT serve the restored data. The old data is in before-$SET_ASIDE_AT in each volume."
exit $RESTORE_CODE
