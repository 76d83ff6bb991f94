#!/usr/bin/env bash
# Restores a backup to all members of a Compose project.
#
#   deploy/restore.sh backup.db      to the cluster that deploy/cluster.sh controls
#
# First it creates the new data of every member, while the cluster keeps serving. Then it stops all members and starts
# them with the new data. The old data stays in each volume, in a directory `before-...`.
#
#   COMPOSE_PROJECT_NAME, COMPOSE_FILE, COMPOSE, DOCKER   as for deploy/cluster.sh
set -euo pipefail

if [ $# != 1 ] || [[ $1 == -* ]]; then
  sed -n '2,/^set /s/^# \{0,1\}//p' "$0"
  exit 2
fi
# shellcheck source=deploy/project.sh
. "$(dirname "$0")/project.sh"
# shellcheck source=deploy/settings.sh
. "$DEPLOY/settings.sh"
BACKUP=$1
SET_ASIDE_AT=$(date -u +%Y%m%dT%H%M%SZ)

in_volume() { # SERVICE STEP: with the settings of the service
  compose_files run --rm --no-deps -T --entrypoint sh "$1" -c "$(cat "$DEPLOY/in_image/restore.sh")" restore "$2" "$SET_ASIDE_AT"
}

[ -r "$BACKUP" ] || fail "$BACKUP cannot be read"
need_docker
need_compose
set_aside_our_lines
read_project_name
find_project_to_overwrite
need_one_project "$BACKUP"
: "${PROJECT:=raftkv}"
check_project
load_project ''
check_ports
MEMBERS=$(configured_members)
[ "$MEMBERS" ] || fail "the files define no members"
for member in $MEMBERS; do
  in_volume "$member" prepare <"$BACKUP" || {
    for prepared in $MEMBERS; do in_volume "$prepared" clean </dev/null || true; done
    fail "$member cannot restore the backup. Nothing was changed, and the cluster keeps running."
  }
  echo "$member: new data is ready"
done
# shellcheck disable=SC2086
compose_files stop $MEMBERS
for member in $MEMBERS; do
  in_volume "$member" swap </dev/null || fail "$member cannot switch to its new data, and the cluster is stopped. Run this command again."
done
# shellcheck disable=SC2086
compose_files up -d --wait $MEMBERS ||
  fail "the members have the restored data, but are not ready. See '$(typed faults)' and '$(typed logs)'"
! wants_backup || start_backup || NOT_BACKED_UP=1
echo "All members of $PROJECT serve the restored data. The old data is in before-$SET_ASIDE_AT in each volume."
[ -z "${NOT_BACKED_UP:-}" ] ||
  fail "the restored cluster is not backed up. Has root another password now? See: $(typed logs continuous-backup)"
