#!/bin/sh
# Docker and Compose for test_compose_projects.py. Reads the tables `containers`, `volumes` and `data` in the working
# directory, and appends what it would change to `changes`. REAL_COMPOSE may name a command that runs `config`.
project=. service=. state='' all='' is_service=''
for word; do
  case $word in
    label=*.project=*) project="^${word##*=}$" ;;
    label=*.service=*) service="^${word##*=}$" ;;
    label=*.oneoff=False) is_service=1 ;;
    status=*) state=${state:+$state|}${word#*=} all=1 ;;
    -a | -aq) all=1 ;;
  esac
done
[ "$all" ] || state='running|paused'
rows() { awk -v p="$project" -v s="$service" -v t="$state" '$1 ~ p && $2 ~ s && $3 ~ t { print '"$1"' }' containers; }
publish() { ! grep -x "$2" taken && echo "$2" | sed 's/^0$/49152/' >"$1.port" && create "$1"; }
create() { grep -q "^$name $1 " containers || echo "$name $1 running" >>containers; }
peers() { seq -s , -f "$1://node%g.peer.internal:2380" "$2"; }
change() { echo "${RAFTKV_PORT_3:+RAFTKV_PORT_3=$RAFTKV_PORT_3 }${COMPOSE_FILE:+COMPOSE_FILE=$COMPOSE_FILE }$*" | head -1 >>changes; }
size() { case ${COMPOSE_FILE:-} in *.5.yaml*) echo 5 ;; *) echo 3 ;; esac; }
scheme() { case ${COMPOSE_FILE:-} in *.tls.yaml*) echo https ;; *) echo http ;; esac; }

entry() { # NAME KEY VALUE ...
  printf '    "%s": {\n' "$1"
  shift
  printf '      "%s": "%s",\n' "$@"
}

config() {
  for file in $(echo "${COMPOSE_FILE:-}" | tr : ' '); do [ -e "$file" ] || exit 1; done
  echo '  "services": {'
  entry grafana published 3000
  entry prometheus published 9090
  entry continuous-backup source "${name}_continuous-backup" target /var/lib/raftkv
  for number in $(seq "$(size)"); do
    entry "node$number" image "${IMAGE:-raftkv:local}" published 2379 ETCD_ROOT_PASSWORD "${MEMBERS_PASSWORD:-}" \
      ETCD_INITIAL_CLUSTER "$(peers "$(scheme)" "$(size)")" ETCD_INITIAL_ROOT_PASSWORD_FILE "${RAFTKV_ROOT_PASSWORD_FILE:-}" \
      source "${VOLUME:-${name}_data}$number" target /var/lib/raftkv
  done
}

if [ "$1" = compose ]; then
  shift
  # shellcheck disable=SC2086
  case "${REAL_COMPOSE:+real} $* " in real*' config '*) exec $REAL_COMPOSE "$@" ;; esac
  while [ "$1" = --env-file ]; do shift 2; done
  name=$2
  case $* in
    *'--entrypoint sh'*) change "$@" ;;
    version) ;;
    config) case $(size)$(scheme) in 5*) echo 'name: raftkv5' ;; *s) echo 'name: raftkv-tls' ;; *) echo 'name: raftkv' ;; esac ;;
    *--images*) ;;
    *'--format json') config ;;
    *--services) echo "${COMPOSE_PROFILES:-}" | sed 's/monitoring/prometheus/' | tr , '\n' ;;
    *--print-config) [ ! -s deploy/members.env ] || { echo 'raftkv: wrong setting' >&2; exit 2; } ;;
    *--no-deps*prometheus) publish prometheus "${RAFTKV_PROMETHEUS_PORT:-9090}" ;;
    *--no-deps*grafana) publish grafana "${RAFTKV_GRAFANA_PORT:-3000}" ;;
    *' down' | *' down -v') change "$@"; sed -i -E "/^$name (node.|toxiproxy|prometheus|grafana) /d" containers ;;
    *' up '*)
      change "$@"
      for word; do case $word in node? | client-link) create "$word" ;; esac; done
      size >"$name.size"; scheme >"$name.scheme"; echo "${COMPOSE_FILE:-compose.yaml}" | tr : , >files ;;
    *) change "$@" ;;
  esac
  exit
fi

case $* in
  exec*execvp*) member=$3; shift 4; MEMBER=$member PATH=$PWD/bin:$PATH exec "$PYTHON" "$@" ;;
  exec*'raftkv link'*status) cat link ;;
  exec*promtool*) echo '{} => 3' ;;
  ps*' -q'* | ps*-aq*) rows "\$1 \"/\" \$2" ;;
  ps*'project"}} '*) rows "\$1, \$2"; [ "$is_service" ] || echo raftkv node1 ;; # the labels of the image, on `docker run`
  ps*.Labels*) rows "\$2, (\$4 ? \"a=b\" : \"raftkv.variable.A=\")" ;;
  ps*.State*) rows "\$3, \$2" ;;
  ps*config_files*) rows "\$2" | sed "s|$| $(cat files)|" ;;
  ps*.ID*) rows "\$2, \$1 \"/\" \$2" ;;
  ps*) rows "\$2" ;;
  'volume inspect'*raftkv.mounts*) cat old-mounts ;;
  'volume inspect'*raftkv.start*) cat old-start ;;
  volume*--format*) exit 125 ;; # as Podman does
  'volume rm'*) [ -z "${IN_USE:-}" ] && change "$@" && sed -i "/^${word%_*} ${word#*_}$/d" volumes ;;
  volume*) awk -v p="$project" '$1 ~ p { print $1 "_" $2 }' volumes ;;
  inspect*ETCD_DATA_DIR*) for word; do case $word in */node?) echo "${word#*/}||:${MOUNTED:-${word%/*}_data}${word#*/node}:" ;; esac; done ;;
  inspect*.RW*) [ -z "${MOUNTED:-}" ] || echo "${MOUNTED}1" ;;
  inspect*Env*' shop/'*) echo '[A=b]' ;;
  inspect*Env*) peers "$(cat "${word%/*}.scheme")" "$(cat "${word%/*}.size")" ;;
  inspect*println??value*) cat labels ;;
  inspect*PortBindings*) printf '%s\n' 'node1 2379' 'node2 22379' 'node3 32379' ;;
  inspect*Networks*) printf '%s\n' "${word%/*}_clients" "${word%/*}_links1" ;;
  run*'--entrypoint grep'*) for word; do case $word in *:ro) grep "^/volumes/${word%%:*}/" data ;; esac; done | grep . ;;
  run*shop_data1*) exit 1 ;;
  run*faults*) echo 'cut: node1-node2' ;;
  port*/prometheus*) echo "127.0.0.1:$(cat prometheus.port)" ;;
  port*/grafana*) echo "127.0.0.1:$(cat grafana.port)" ;;
  port*/node1*) echo 127.0.0.1:2379 ;;
  exec* | kill*) change "$@" ;;
esac
