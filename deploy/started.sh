# Sourced after project.sh: finds the files, variables and size that a cluster was started with.
# Its containers record all three. After `down` only its data is left, which names the members but not the files.
# shellcheck shell=bash

FLAGS=()  # of Compose, which choose the files
WORKDIR=. # where Compose runs, and so where it looks for files if there are no flags
CONFIG='' # what in_image/config.py says about these files
FOUND_MEMBER_DATA='' # from member_data, if the members have no containers

compose_files() { (cd "$WORKDIR" && compose ${FLAGS[@]+"${FLAGS[@]}"} "$@"); }
configured() { awk -v name="$1" '$1 == name { print substr($0, length(name) + 2) }' <<<"$CONFIG"; }

# --- variables --------------------------------------------------------------------------------------------------------

add_env_files() { # FILE...: those that exist
  local file
  for file in "$@"; do [ ! -f "$file" ] || FLAGS+=(--env-file "$file"); done
}

flag_values() { printf '%s\n' ${FLAGS[@]+"${FLAGS[@]}"} | awk -v flag="$1" 'previous == flag; { previous = $0 }'; }

env_files() { # those that Compose reads
  echo "$TOP/deploy/.env"
  flag_values --env-file | grep . || echo "$(flag_values --project-directory | grep . || echo "$WORKDIR")/.env"
}

assigns() { grep -sqE "^[^#A-Z]*$1 *[=:]" "$2"; } # NAME FILE

is_set() { # NAME: whether the environment or a file sets it
  local file
  [ -z "${!1+set}" ] || return 0
  while read -r file; do
    if assigns "$1" "$file"; then return 0; fi
  done < <(env_files)
  return 1
}

# --- what the containers record ---------------------------------------------------------------------------------------

# Compose recreates only the containers that change, so the newest one has the latest files. Docker lists it first.
started_with() { # LABEL
  containers -a --format "{{.Label \"$LABEL.service\"}} {{.Networks}} {{.Label \"$LABEL.project.$1\"}}" |
    sed -nE "s/^((node[0-9]+|toxiproxy) [^ ]*|(prometheus|grafana) ${PROJECT}_clients) //p" | sed -n 1p
}

# Monitoring alone does not count: `docker compose down` leaves it behind.
is_started() { [ "$(members -a)$(container toxiproxy)" ] && [ "$(started_with config_files)" ]; }

# Under Docker Desktop, .Mounts has paths inside its virtual machine, and the other two have those of the host.
MOUNTS='{{json .Mounts}} {{json .HostConfig.Binds}} {{json .Config.Labels}}'
DATA_DIR='{{range .Config.Env}}{{if eq (index (split . "=") 0) "ETCD_DATA_DIR"}}{{index (split . "=") 1}}{{end}}{{end}}'
started_mounts() { inspect_members "{{index .Config.Labels \"$LABEL.service\"}}|$DATA_DIR|$MOUNTS"; }

all_members() { # including those whose containers were removed
  { members -a; inspect_members '{{.Config.Env}}' | grep -oE "$PEER_URL" | grep -oE 'node[0-9]+' || true; } | sort -u
}

started_variables() { # lines of NAME=VALUE, from the labels that compose.yaml sets
  # shellcheck disable=SC2016,SC2046
  docker inspect -f '{{range $name, $value := .Config.Labels}}{{$name}}={{println $value}}{{end}}' $(containers -aq) |
    sed -nE 's/^raftkv\.variable\.(RAFTKV_[A-Z0-9_]+=)/\1/p' | awk -F= '!seen[$1]++'
}

use_started_files() {
  local file directory env_files
  directory=$(started_with working_dir)
  env_files=$(started_with environment_file)
  FLAGS=(--project-directory "$directory")
  while read -r file; do FLAGS+=(-f "$file"); done < <(started_with config_files | tr , '\n')
  if [ "$env_files" ]; then
    while read -r file; do FLAGS+=(--env-file "$file"); done < <(tr , '\n' <<<"$env_files")
  elif [ "${COMPOSE_FILE:-}" ] || assigns COMPOSE_FILE "$TOP/.env"; then
    add_env_files "$directory/.env" "$TOP/.env" # unlike -f, COMPOSE_FILE makes Compose read both
  fi
}

use_started_variables() { # except those that the user sets now
  local variable
  while read -r variable; do
    if [ "${variable#*=}" ] && ! is_set "${variable%%=*}"; then
      echo "keeping $variable, which $PROJECT was started with" >&2
      export "${variable?}"
    fi
  done < <(started_variables)
}

# --- what the data records --------------------------------------------------------------------------------------------

# A volume that exists is evidence, but one that is missing proves nothing.
data_size() { # DATA, from member_data. Prints nothing if the size is unknown
  local named
  named=$1$(inspect_members '{{.Config.Env}}')
  if [[ $named == *//node5.peer.* ]] || has_volume data5; then
    echo 5
  elif [[ $named =~ $PEER_URL ]]; then
    echo 3
  fi
}

data_has_tls() { [[ $1 == *https://* ]] || has_volume 'tls[1-3]' || [[ -z $1 && $PROJECT = raftkv-tls ]]; }

# --- files for a cluster that has no containers -----------------------------------------------------------------------

use_our_files() { # SIZE DATA
  WORKDIR=.
  FLAGS=(-f "$DEPLOY/compose.yaml")
  if [ "$1" = 5 ]; then FLAGS=(-f "$DEPLOY/compose.5.yaml"); fi
  if data_has_tls "$2"; then FLAGS+=(-f "$DEPLOY/compose.tls.yaml"); fi
}

use_new_files() { # SIZE DATA: those of a plain `docker compose` at the top of the checkout, if they fit
  WORKDIR=$TOP
  if [ -e "$TOP/compose.yaml" ]; then
    read_config
    if config_fits "$@"; then return 0; fi
  fi
  use_our_files "$@"
  add_env_files "$TOP/deploy/.env" "$TOP/.env"
  read_config
}

config_fits() { # SIZE DATA
  [ -z "$1" ] || [ "$1" = "$(configured size)" ] || return 1
  case $(configured peer-scheme) in
    https) [[ $2 != *http://* ]] ;;
    http) ! data_has_tls "$2" ;;
    *) return 1 ;;
  esac
}

# --- choosing and checking --------------------------------------------------------------------------------------------

unknown() { # REASON [ANOTHER_WAY_OUT]
  local start=''
  is_started || start=$(marked start)
  fail "$1, so nothing was changed. Start it with its own files and variables, and then repeat this command:
  ${start:-$(typed_compose -f FILE ... up -d --wait --force-recreate)}${2:+
$2}"
}

read_config() {
  local files
  files=$(compose_files --profile '*' config --format json) || unknown "Compose rejects the files of $PROJECT"
  CONFIG=$({ echo "$files"; started_mounts | grep . || marked mounts; } | run_module config "$PROJECT" -i) ||
    fail "the files of $PROJECT cannot be checked, so nothing was changed"
}

missing_file() { # the first one
  local file
  while read -r file; do
    [ -r "$file" ] || { echo "$file"; return; }
  done < <(flag_values -f; flag_values --env-file)
}

check_files_exist() {
  [ -z "$(missing_file)" ] || unknown "$PROJECT was started with $(missing_file), which cannot be read" \
    "Or use the files of this checkout: $(typed down) && $(typed_up)"
}

check_data_stays() { [ -z "$(configured moved)" ] || unknown "$(configured moved)" "$@"; } # [ANOTHER_WAY_OUT]

check_data_is_own() {
  local owner
  [ "$WORKDIR" = "$TOP" ] && [ "$(configured shared)" ] || return 0
  owner=$(cd "$TOP" && unset COMPOSE_PROJECT_NAME && ${COMPOSE:-docker compose} config | project_name)
  [ "$owner" = "$PROJECT" ] ||
    unknown "with the files of this checkout, $PROJECT would share $(configured shared) with $owner" \
      "For a separate cluster, FILE is $DEPLOY/compose.yaml"
}

check_data_is_used() { # DATA
  local unused
  unused=$(cut -d' ' -f1 <<<"$1" | grep -vxF "$(configured data)" | xargs || true)
  [ -z "$unused" ] || unknown "$PROJECT has data in volumes that its files do not use now" \
    "If that data is obsolete, delete it instead: ${DOCKER:-docker} volume rm $unused"
}

check_size() { # WANTED ACTUAL: either may be empty
  [ -z "$1" ] || [ -z "$2" ] || [ "$1" = "$2" ] ||
    fail "$PROJECT has the data of $2 members. Run '$(typed up "$2")', or change COMPOSE_PROJECT_NAME"
}

check_data() { # DATA: fails unless the files give each member the data that it has
  if [ "$(members -a)" ]; then
    check_data_stays
  elif [ "$(marked mounts)" ]; then
    check_data_stays "If that data is obsolete, forget it instead: ${DOCKER:-docker} volume rm $(marker)"
  else
    check_data_is_used "$1"
    check_data_is_own
  fi
}

load_project() { # [SIZE]: sets FLAGS, CONFIG, FOUND_MEMBER_DATA and the variables
  local size
  [ "$(members -a)" ] || FOUND_MEMBER_DATA=$(member_data)
  size=$(data_size "$FOUND_MEMBER_DATA")
  check_size "${1:-}" "$size"
  if is_started; then
    use_started_files
    check_files_exist
    use_started_variables
    read_config
    check_size "${1:-}" "$(configured size)"
  else
    [ "${1:-$size}" ] || [ -z "$FOUND_MEMBER_DATA" ] || unknown "the data of $PROJECT does not say how many members it has"
    use_new_files "${1:-$size}" "$FOUND_MEMBER_DATA"
  fi
  check_data "$FOUND_MEMBER_DATA"
}

# --- the data and the continuous backup -------------------------------------------------------------------------------

SET_ASIDE_AT=$(date -u +%Y%m%dT%H%M%SZ)

in_volume() { # SERVICE STEP: with the settings of the service
  compose_files run --rm --no-deps -T --entrypoint python3 "$1" -Ic "$(module restore)" "$2" "$SET_ASIDE_AT"
}

has_backup() { [ "$(container continuous-backup)$(configured backup-elsewhere)" ] || has_volume continuous-backup; }
# In a new container, which is healthy only once it has caught up.
start_backup() { compose_files up -d --wait --no-deps --force-recreate continuous-backup; }

# --- messages ---------------------------------------------------------------------------------------------------------

typed_compose() { echo "${COMPOSE:-${DOCKER:-docker} compose} -p $PROJECT$(printf ' %q' "$@")"; }

has_only_our_files() { # those that `up` finds by itself
  local file each
  while read -r file; do
    for each in "$TOP"/{compose.yaml,.env} "$DEPLOY"/{compose{,.5,.tls}.yaml,.env}; do
      [ ! "$file" -ef "$each" ] || continue 2
    done
    return 1
  done < <(flag_values -f; flag_values --env-file)
}

restart_command() { # the one that undoes `down`. Prints nothing if a file is gone
  local variable variables=''
  use_started_files
  while read -r variable; do
    case $variable in
      *= | *_PORT=0) ;; # the default, or a port that `up` has left to Docker
      *) variables+="${variable%%=*}=$(printf %q "${variable#*=}") " ;;
    esac
  done < <(started_variables)
  if has_only_our_files; then
    echo "$variables$(typed_up)"
  elif [ -z "$(missing_file)" ]; then
    echo "$variables$(typed_compose "${FLAGS[@]}" up -d --wait)"
  fi
}

report_unread_files() {
  local file each
  [ "$(flag_values -f)" ] || return 0
  for file in "${TOP_FILES[@]}"; do
    [ -f "$file" ] || continue
    while read -r each; do [ ! "$each" -ef "$file" ] || continue 2; done < <(flag_values -f; env_files)
    echo "cluster: ${file##*/} is not among the files of $PROJECT, and is not applied. See docs/operations/containers.md" >&2
  done
}

# The members enforce a password that they get, and stop for one that only Compose has seen. That leaves the files that
# Compose does not read. In an override file, ETCD_ROOT_PASSWORD may be for a service with Bitnami's image.
check_password_is_passed() {
  local file prefix
  [ -z "$(configured root-password)" ] && [ "${RAFTKV_ROOT_PASSWORD_FILE-unset}" ] || return 0
  for file in "$TOP"{,/deploy}/{.env,.env.txt,members.env,{docker-,}compose.override.{yaml,yml}} "$PWD/.env"; do
    [ -f "$file" ] && [ -r "$file" ] || continue
    case $file in *.y*ml) prefix='RAFTKV_|RAFTKV_INITIAL_|ETCD_INITIAL_' ;; *) prefix='(RAFTKV|ETCD)_(INITIAL_)?' ;; esac
    # PowerShell writes UTF-16.
    LC_ALL=C tr -d '\0' <"$file" |
      LC_ALL=C grep -aE "^([^#]*[^#{A-Z_])?($prefix)ROOT_PASSWORD(_FILE)?[\"' ]*[=:][\"' ]*[^\"'#[:space:]]" >/dev/null || continue
    fail "$file asks for a root password, but the members would not get it, so they were not changed. Put RAFTKV_ROOT_PASSWORD_FILE=/A/FILE into $DEPLOY/.env. To run without a login, remove the setting"
  done
}
