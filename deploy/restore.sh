#!/usr/bin/env bash
# Restores a backup to all members of a Compose project.
#
#   deploy/restore.sh backup.db [FLAGS OF docker compose]
#   deploy/restore.sh backup.db -f deploy/compose.5.yaml      without flags: -f deploy/compose.yaml
#
# First it creates the new data of every member, while the cluster keeps serving. Then it stops all members and starts
# them with the new data. The old data stays in each volume, in a directory `before-...`.
#
#   COMPOSE   the command; default `docker compose`
set -euo pipefail

if [ $# = 0 ] || [[ $1 == -* ]]; then
  sed -n '2,/^set /s/^# \{0,1\}//p' "$0"
  exit 2
fi
BACKUP=$1
shift
[ $# != 0 ] || set -- -f "$(dirname "$0")/compose.yaml"
FLAGS=("$@")
STAMP=$(date -u +%Y%m%dT%H%M%SZ)

compose() { ${COMPOSE:-docker compose} "${FLAGS[@]}" "$@"; }
in_volume() { # MEMBER SCRIPT: with the member's settings, in its data directory; $0 is STAMP
  compose run --rm --no-deps -T --entrypoint sh "$1" -c "$2" "$STAMP"
}

# The backup comes through a pipe, because the user in the container may not be able to read the file.
# shellcheck disable=SC2016
PREPARE='set -e
cd "${ETCD_DATA_DIR:-.}"
umask 077
trap "rm -f restored.db" EXIT
rm -rf restored
cat >restored.db
raftkv snapshot restore restored.db --data-dir=restored --name="$ETCD_NAME" \
  --initial-advertise-peer-urls="$ETCD_INITIAL_ADVERTISE_PEER_URLS" --initial-cluster="$ETCD_INITIAL_CLUSTER" \
  --initial-cluster-token="restored-$0" --bump-revision=1000000000 --mark-compacted >/dev/null'
# shellcheck disable=SC2016
CLEAN='rm -rf "${ETCD_DATA_DIR:-.}/restored"'
# shellcheck disable=SC2016
SWAP='set -e
cd "${ETCD_DATA_DIR:-.}"
if [ -e member ]; then mkdir "before-$0"; mv member "before-$0"; fi
mv restored/member member
rm -r restored'

[ -r "$BACKUP" ] || { echo "restore: $BACKUP cannot be read" >&2; exit 1; }
MEMBERS=$(compose config --services | grep -E '^node[0-9]+$' | sort)
for member in $MEMBERS; do
  in_volume "$member" "$PREPARE" <"$BACKUP" || {
    for prepared in $MEMBERS; do in_volume "$prepared" "$CLEAN" </dev/null || true; done
    echo "restore: $member cannot restore the backup. Nothing was changed, and the cluster keeps running." >&2
    exit 1
  }
  echo "$member: new data is ready"
done
# shellcheck disable=SC2086
compose stop $MEMBERS
for member in $MEMBERS; do
  in_volume "$member" "$SWAP" </dev/null || {
    echo "restore: $member cannot switch to its new data, and the cluster is stopped. Run this command again." >&2
    exit 1
  }
done
# shellcheck disable=SC2086
compose up -d --wait $MEMBERS
echo "All members serve the restored data. The old data is in before-$STAMP in each volume."
