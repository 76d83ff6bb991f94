# Sourced after project.sh: the files and variables of each cluster, which `up` writes into the checkout's .env.
#
# Our lines end in the name of their cluster, and all other lines are the user's. Only those of the current cluster are
# not commented out, so that a plain `docker compose` means that one:
#   COMPOSE_FILE="deploy/compose.5.yaml" # cluster.sh: raftkv5
#   #RAFTKV_PORT_1="12379" # cluster.sh: raftkv
# shellcheck shell=bash

OUR_MARK=' # cluster.sh: '
# None of these is a secret. RAFTKV_REPLACE_LOST_MEMBER and RAFTKV_CLUSTER_STATE are unsafe beyond their one start.
REMEMBERED='RAFTKV_(PORT_.|ADDRESS_.|[A-Z]+_PORTS?|SETTINGS|ROOT_PASSWORD_FILE|COMPILED|BASE)|MYPYC_OPT_LEVEL'
A_VALUE="[\"' ]*[^\"'#[:space:]]" # that is not empty
OVERRIDES=("$TOP"/{docker-,}compose.override.{yaml,yml}) # Compose reads one of these without being told
OWN_ENV=''    # a copy of .env with only the user's lines, if it has others
FILES=''      # the cluster's COMPOSE_FILE. If it is empty, Compose finds the files
CONFIG=''     # what Compose makes of them, in lines such as `services.node1.image raftkv:local`
FOUND_DATA='' # from member_data, if the members have no containers
if [ "${COMPOSE_FILE:-}" ] && ! (cd "$TOP" && [ -e "${COMPOSE_FILE%%:*}" ]); then # another application's, or mistyped
  note "COMPOSE_FILE is not applied, because $TOP has no ${COMPOSE_FILE%%:*}"
  unset COMPOSE_FILE
fi
GIVEN_FILES=${COMPOSE_FILE-none} # an empty one discards the remembered files
unset COMPOSE_FILE

# --- .env -------------------------------------------------------------------------------------------------------------

grep_bytes() { LC_ALL=C grep -as "$@" || true; } # the user's files may have any encoding
own_lines() { [ ! -f "$TOP/.env" ] || LC_ALL=C grep -avF "$OUR_MARK" "$TOP/.env" || (($? == 1)); }
our_lines() { grep_bytes -F "$OUR_MARK" "$TOP/.env" | LC_ALL=C tr -d '\r' | LC_ALL=C sed 's/^[^#A-Z]*//'; }
remembered_lines() { our_lines | LC_ALL=C sed -nE "s/^#?([A-Z0-9_]+)=\"(.*)\"$OUR_MARK$PROJECT\$/\\1=\\2/p" | LC_ALL=C sed -E 's/\\(.)/\1/g'; }
remembered() { remembered_lines | sed -n "s/^$1=//p"; } # NAME
current_project() { our_lines | sed -n "s/^[^#].*$OUR_MARK//p" | sed -n 1p; }

is_given() { # NAME [START_OF_THE_VALUE]: whether the shell or one of the user's lines sets it
  [ "${!1+set}" ] || [ "$({ own_lines; grep_bytes '' "$DEPLOY/.env"; } | grep_bytes -E "^[^#A-Z]*$1 *[=:]${2:-}")" ]
}

started_with() { # the files of the newest container, which Docker lists first: Compose recreates only those that change
  local file files=''
  while read -r file; do files+=:${file#"$TOP/"}; done < <(
    containers -a --format "{{.Label \"$LABEL.service\"}} {{.Label \"$LABEL.project.config_files\"}}" |
      sed -nE "s/^(node[0-9]+|toxiproxy|prometheus|grafana) //p" | sed -n 1p | tr , '\n')
  echo "${files#:}"
}

# The containers count first, because a plain `docker compose` or an earlier release may have created them.
kept_files() {
  local files
  files=$(started_with)
  if [ -z "$(members -a)" ] || [ "$files" = "$(remembered RAFTKV_STARTED_WITH)" ]; then remembered COMPOSE_FILE; return; fi
  [[ $files =~ ^compose\.yaml(:(docker-)?compose\.override\.ya?ml)?$ ]] || echo "$files"
}

keep_variables() { # exports them, except those that the user sets now
  local variable
  for variable in $(compgen -e | grep -xE "$REMEMBERED"); do [[ ${!variable} != *$'\n'* ]] || fail "$variable must be one line" 2; done
  # shellcheck disable=SC2016
  while IFS= read -r variable; do
    is_given "${variable%%=*}" "$A_VALUE" || { note "keeping $variable"; export "${variable?}"; }
  done < <(
    for variable in $(containers -aq); do
      docker inspect -f '{{range $name, $value := .Config.Labels}}{{$name}}={{println $value}}{{end}}' "$variable"
    done | sed -nE 's/^raftkv\.variable\.(RAFTKV_[A-Z0-9_]+=.)/\1/p'
    remembered_lines | grep -E "^($REMEMBERED)=" | grep -v '_PORT=0$') # `up` has left such a port to Docker
}

settings() { # lines of NAME=VALUE. An empty value is left out, since it would hide one of the user's
  local name
  echo "RAFTKV_STARTED_WITH=$(started_with)"
  [ "$(name_by_files)" = "$PROJECT" ] || echo "COMPOSE_PROJECT_NAME=$PROJECT"
  [ -z "$FILES" ] || echo "COMPOSE_FILE=$FILES"
  # Each optional service has a profile of its own name.
  (unset COMPOSE_PROFILES; is_given COMPOSE_PROFILES) ||
    services -a | grep -xE "$OPTIONAL_SERVICES" | paste -sd, - | sed -n 's/^./COMPOSE_PROFILES=&/p' || true
  for name in $(compgen -e | grep -xE "$REMEMBERED"); do [ -z "${!name}" ] || echo "$name=${!name}"; done
  if [ -z "$(members -a)" ] || [ "$(data_elsewhere)" ]; then known_mounts | sed 's/^/RAFTKV_MOUNTS=/'; fi
}

write_env() { # SETTINGS CURRENT_PROJECT: replaces the settings of PROJECT
  local ours new
  ours=$(our_lines | sed "/$OUR_MARK$PROJECT\$/d"; LC_ALL=C sed -E "s/[\\\\\"\$]/\\\\&/g; s/=(.*)/=\"\\1\"$OUR_MARK$PROJECT/" <<<"$1")
  true >>"$TOP/.env" && new=$(mktemp "$TOP/.env.tmp.XXXXXX") && cp -p "$TOP/.env" "$new" ||
    { note "$TOP/.env cannot be written, so a plain 'docker compose' may mean another cluster"; return; }
  # Ours come last, so that they count.
  { own_lines && LC_ALL=C sed -E "/^\$/d; s/^#?/#/; /$OUR_MARK$2\$/s/^#//" <<<"$ours"; } >"$new" || fail "$new cannot be written"
  if [ -L "$TOP/.env" ]; then cat "$new" >"$TOP/.env" && rm "$new"; else mv "$new" "$TOP/.env"; fi
}

remember() { write_env "$(settings)" "$PROJECT"; set_aside_our_lines; }

remember_containers() ( # as they are, and without making their cluster the current one
  # shellcheck disable=SC2046
  unset $(compgen -e | grep -xE "$REMEMBERED")
  keep_variables 2>/dev/null
  files=$(kept_files)
  [[ $files != *compose.direct.yaml ]] || files=$(remembered COMPOSE_FILE) # so `down` and `up` bring Toxiproxy back
  write_env "$(FILES=$files settings)" "$(current_project)"
)

# --- the project ------------------------------------------------------------------------------------------------------

set_aside_our_lines() { # so that Compose does not apply those of one cluster to another
  [ ! -e "$TOP/.env" ] || [ -r "$TOP/.env" ] || fail "$TOP/.env cannot be read, so nothing was changed"
  [ -z "$OWN_ENV${COMPOSE_ENV_FILES:-}" ] && [ "$(our_lines)" ] || return 0 # with such files, Compose reads no .env
  OWN_ENV=$(mktemp "$TOP/.env.tmp.XXXXXX" 2>/dev/null || mktemp)
  trap 'rm -f "$OWN_ENV"' EXIT
  own_lines >"$OWN_ENV"
}

with_files() ( # ARGUMENT... of Compose
  [ -z "$FILES" ] || export COMPOSE_FILE=$FILES
  [ -z "$OWN_ENV" ] || set -- --env-file "$OWN_ENV" "$@"
  [ -z "$OWN_ENV" ] || [ ! -f "$DEPLOY/.env" ] || set -- --env-file deploy/.env "$@"
  compose "$@"
)
compose_files() { with_files -p "$PROJECT" "$@"; }
name_by_files() { (unset COMPOSE_PROJECT_NAME; with_files config 2>/dev/null) | sed -n 's/^name: //p' | tr -d "\"'"; }

# Sets PROJECT if COMPOSE_FILE, a line of the user's or an override file names it. As for a plain `docker compose`, our
# lines then count too, unless OWN_LINES_ONLY is set or the shell names other files than ours.
read_project_name() {
  local lines own_only=${OWN_LINES_ONLY:-}
  [[ -z ${GIVEN_FILES#none} || $GIVEN_FILES == "$(PROJECT=$(current_project) remembered COMPOSE_FILE)" ]] || own_only=yes
  lines=$({ own_lines; grep_bytes -h '' "${OVERRIDES[@]}"; } | grep_bytes -E '^name:|^[^#]*COMPOSE_(PROJECT_NAME|FILE) *[=:]')
  [ -z "$PROJECT" ] && [ "${GIVEN_FILES#none}$lines" ] || return 0
  need_compose
  PROJECT=$(FILES=${GIVEN_FILES#none} OWN_ENV=${own_only:+$OWN_ENV} name_by_files) ||
    fail "Compose rejects the files of this checkout. See 'docker compose config', or name the cluster with COMPOSE_PROJECT_NAME"
}

find_project() { # sets PROJECT: what a plain `docker compose` means, unless that has no members and another cluster has
  local current
  [ -z "$PROJECT" ] || return 0
  current=$(current_project)
  if [ "$current" ] && [ "$(PROJECT=$current members -a)" ]; then PROJECT=$current; fi
  : "${PROJECT:=$(projects)}" "${PROJECT:=$(projects -a)}" "${PROJECT:=$current}" "${PROJECT:=$(projects_with_data)}"
}

find_project_to_overwrite() { # if a plain `docker compose` means another cluster, the user must say whose data goes
  [ "$PROJECT" ] || { find_project; PROJECT=$({ echo "$PROJECT"; current_project; } | sort -u); }
}

need_one_project() { # ARGUMENT... of this script
  local name choices=''
  [[ $PROJECT == *$'\n'* ]] || return 0
  for name in $PROJECT; do choices+=$'\n'"  COMPOSE_PROJECT_NAME=$name $0$(printf ' %q' "$@")"; done
  fail "there are several clusters. Choose one:$choices"
}

# --- the files --------------------------------------------------------------------------------------------------------

configured() { awk -v name="$1" '$1 == name { print substr($0, length(name) + 2) }' <<<"$CONFIG"; }
configured_members() { sed -nE 's/^services\.(node[0-9]+)\..*/\1/p' <<<"$CONFIG" | sort -u; }

read_config() {
  local json
  json=$(compose_files --profile '*' config --format json) ||
    fail "Compose rejects the files of $PROJECT, so nothing was changed. Correct them, or name others with COMPOSE_FILE, which may be empty"
  # Compose indents its output, and escapes it so that it could read it again. A mount is listed under its target.
  CONFIG=$(sed 's/\$\$/$/g; s/\\u0026/\&/g' <<<"$json" | awk -F'"' '
    /^  "/ { part = $2 }
    /^    "/ { name = $2 }
    $2 == "type" { source = "" }
    $2 == "source" { source = $4 }
    $2 == "target" && $4 { print part "." name "." $4, source; next }
    $4 { print part "." name "." $2, $4 }')
}

kind() { # PEER_URLS: such as "3 members with TLS"
  local size=3 tls=without
  [[ $1 != *//node5.* ]] || size=5
  [[ $1 != *https://* ]] || tls=with
  [ -z "$1" ] || echo "$size members $tls TLS"
}

our_files() { # KIND
  if [[ $1 == 5* ]]; then printf deploy/compose.5.yaml; else printf deploy/compose.yaml; fi
  [[ $1 != *'with TLS' ]] || printf :deploy/compose.tls.yaml
}

check_ports() {
  local other
  for other in $(projects | grep -vx "$PROJECT"); do
    [[ $(docker port "$(PROJECT=$other container node1)" 2379 2>/dev/null | sed -n 1p) != *":$(configured services.node1.published)" ]] ||
      fail "the cluster $other is running. To free its ports: COMPOSE_PROJECT_NAME=$other $DEPLOY/cluster.sh down"
  done
}

load_project() { # SIZE, which may be empty: sets the variables, FILES and CONFIG, such that each member gets the data that it has
  local wanted candidates=('')
  [ "$(members -a)" ] || FOUND_DATA=$(member_data)
  wanted=$(kind "$(peer_urls)$FOUND_DATA")
  [[ -z $wanted || $wanted == "$1"* ]] ||
    fail "$PROJECT has the data of $wanted. Run '$(typed up "${wanted%% *}")', or change COMPOSE_PROJECT_NAME"
  [ "$PROJECT" != raftkv-tls ] || : "${wanted:=3 members with TLS}"
  : "${wanted:=$1}"
  keep_variables
  # The first that fit: those of the shell, of a line of the user's, of the last start, or ours.
  [ -z "$GIVEN_FILES" ] || candidates=("$(kept_files)")
  ! is_given COMPOSE_FILE || candidates=('' "${candidates[@]}")
  [ -z "${GIVEN_FILES#none}" ] || candidates=("$GIVEN_FILES" "${candidates[@]}")
  for FILES in "${candidates[@]}" "$(our_files "$wanted")"; do
    read_config
    [[ $(kind "$(configured services.node1.ETCD_INITIAL_CLUSTER)") != "$wanted"* ]] || break
    [ "$FILES" != "${GIVEN_FILES:-none}" ] || note "COMPOSE_FILE is not applied, because it does not fit $PROJECT"
  done
  check_data
  check_password_is_passed
}

# --- the data ---------------------------------------------------------------------------------------------------------

data_elsewhere() { # the directories of the host and the external volumes that members write to
  comm -23 <(inspect_members '{{range .Mounts}}{{if .RW}}{{println (or .Name .Source)}}{{end}}{{end}}' | sort -u) <(volume_names) |
    grep . | grep -vxE '[0-9a-f]{64}' || true # not anonymous volumes
}

# 0.7.0 recorded such data in the labels of an empty volume.
old_record() { docker volume inspect -f "{{index .Labels \"raftkv.$1\"}}" "${PROJECT}_data-is-elsewhere" 2>/dev/null || true; }
delete_old_record() { [ -z "$(old_record mounts)" ] || docker volume rm "${PROJECT}_data-is-elsewhere" >/dev/null; }

known_mounts() { # a line MEMBER|ETCD_DATA_DIR|:SOURCE:SOURCE:... for each member
  # shellcheck disable=SC2016
  local directory='{{range .Config.Env}}{{if eq (index (split . "=") 0) "ETCD_DATA_DIR"}}{{index (split . "=") 1}}{{end}}{{end}}' \
    sources='{{range .Mounts}}{{if .RW}}{{or .Name .Source}}:{{end}}{{end}}{{range .HostConfig.Binds}}{{.}}:{{end}}' \
    on_docker_desktop='{{range $name, $value := .Config.Labels}}{{if eq (index (split $name "/") 0) "desktop.docker.io"}}{{$value}}:{{end}}{{end}}'
  { inspect_members "{{index .Config.Labels \"$LABEL.service\"}}|$directory|:$sources$on_docker_desktop"
    remembered RAFTKV_MOUNTS
    old_record mounts | tr '"' :; } | awk -F'|' 'NF && !seen[$1]++'
}

data_source() { # SERVICE: the volume or the directory of the host in which the files put its data
  local directory source=''
  directory=$(configured "services.$1.ETCD_DATA_DIR")
  directory=${directory:-/var/lib/raftkv}
  while [[ -z $source && $directory == */* ]]; do
    source=$(configured "services.$1.$directory")
    directory=${directory%/*}
  done
  configured "volumes.$source.name" | grep . || echo "$source"
}

check_data() { # a file may have been edited, or may lack a variable
  local member known line source sources='' unused remedy
  known=$(known_mounts)
  remedy=$(old_record start | grep . || echo "COMPOSE_FILE=FILE:... $(typed_up)")
  remedy="so nothing was changed. Start it with its own files and variables, or else delete it with '$(typed down -v)':"$'\n'"  $remedy"
  for member in $(configured_members); do
    source=$(data_source "$member")
    sources+=$source$'\n'
    if line=$(grep "^$member|" <<<"$known"); then
      [[ $line == "$member|$(configured "services.$member.ETCD_DATA_DIR")|"*"${source:+:}$source:"* ]] ||
        fail "the files or ETCD_DATA_DIR of $PROJECT now put the data of $member into ${source:-no volume}, where it is not, $remedy"
    elif [[ -z $known$FILES && $source != "${PROJECT}_"* && $(name_by_files) != "$PROJECT" ]]; then
      fail "$PROJECT would share $source with $(name_by_files), so nothing was changed. For a separate cluster, set COMPOSE_FILE=deploy/compose.yaml"
    fi
  done
  unused=$(cut -d' ' -f1 <<<"$FOUND_DATA" | sort -u | grep -vxF "$sources" | xargs) || true
  [ -z "$unused" ] || fail "$PROJECT has data in $unused, which its files do not use now, $remedy"
}

has_backup() { parts | grep -x continuous-backup >/dev/null; }
wants_backup() { has_backup || [ "$(data_source continuous-backup)" != "${PROJECT}_continuous-backup" ]; } # on another disk
# In a new container, which is healthy only once it has caught up.
start_backup() { compose_files up -d --wait --no-deps --force-recreate continuous-backup; }

# --- the password -----------------------------------------------------------------------------------------------------

# The members enforce a password that they get, and stop for one that only Compose has seen. That leaves the files that
# Compose does not read. In an override file, ETCD_ROOT_PASSWORD may be for a service with Bitnami's image.
check_password_is_passed() {
  local file prefix
  [ "${RAFTKV_ROOT_PASSWORD_FILE-unset}" ] || return 0
  ! grep -E '^services\.node1\.((RAFTKV|ETCD)_(INITIAL_)?ROOT_PASSWORD|.*-root-password-file)' <<<"$CONFIG" >/dev/null || return 0
  for file in "$TOP"{,/deploy}/{.env,.env.txt,members.env,{docker-,}compose.override.{yaml,yml}} "$PWD/.env"; do
    [ -f "$file" ] && [ -r "$file" ] || continue
    case $file in *.y*ml) prefix='RAFTKV_|RAFTKV_INITIAL_|ETCD_INITIAL_' ;; *) prefix='(RAFTKV|ETCD)_(INITIAL_)?' ;; esac
    # PowerShell writes UTF-16.
    LC_ALL=C tr -d '\0' <"$file" | grep_bytes -vF "$OUR_MARK" |
      LC_ALL=C grep -aE "^([^#]*[^#{A-Z_])?($prefix)ROOT_PASSWORD(_FILE)?[\"' ]*[=:]$A_VALUE" >/dev/null || continue
    fail "$file asks for a root password, but the members would not get it, so they were not changed. Put RAFTKV_ROOT_PASSWORD_FILE=/A/FILE into $DEPLOY/.env. To run without a login, remove the setting"
  done
  file=$(our_lines | sed -n "s/^#*RAFTKV_ROOT_PASSWORD_FILE=.*$OUR_MARK//p" | xargs)
  [ -z "$file" ] || note "$PROJECT gets no root password, unlike $file. RAFTKV_ROOT_PASSWORD_FILE sets one"
}
