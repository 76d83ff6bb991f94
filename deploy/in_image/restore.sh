# A step of deploy/restore.sh, in a container of the member whose volume it changes: prepare|swap|clean STAMP.
# Nothing old is deleted: it moves to the directory before-STAMP.
# shellcheck shell=sh
set -eu
umask 077
cd "${ETCD_DATA_DIR:-.}"

case $1 in
  prepare) # The backup is on stdin, since this user may not read its file.
    rm -rf restored
    trap 'rm -f restored.db' EXIT
    cat >restored.db
    raftkv snapshot restore restored.db --data-dir=restored --name="$ETCD_NAME" --initial-cluster="$ETCD_INITIAL_CLUSTER" \
      --initial-advertise-peer-urls="$ETCD_INITIAL_ADVERTISE_PEER_URLS" --initial-cluster-token="restored-$2" >/dev/null ;;
  swap)
    ls restored/member >/dev/null # fails before the old data is moved
    if [ -e member ]; then mkdir "before-$2" && mv member "before-$2" || exit; fi
    mv restored/member .
    rm -r restored ;;
  clean) rm -rf restored ;;
esac
