# Sourced by started.sh: what the chosen Compose files and their variables say.
# shellcheck shell=bash

DEFAULT_DATA_DIR=/var/lib/raftkv
FLAGS=()  # of Compose, which choose the files
WORKDIR=. # where Compose runs, and so where it looks for files if there are no flags
CONFIG='' # the files as Compose has merged them

compose_files() { (cd "$WORKDIR" && compose ${FLAGS[@]+"${FLAGS[@]}"} "$@"); }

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

# --- the merged files -------------------------------------------------------------------------------------------------

# Compose prints them with two spaces for each level and one value on each line, so no YAML parser is needed.
section() { # PART NAME, such as services node1
  awk -v part="$1:" -v name="$2:" '/^[^ ]/ { top = $1 } /^(  )?[^ ]/ { entry = $1 } top == part && entry == name' <<<"$CONFIG"
}
value_of() { sed -n "s/^ *$1: //p" | sed -nE "1s/^([\"'](.*)[\"']|([^\"'].*))\$/\2\3/p"; }
configured() { section services "$1" | value_of "$2"; }
configured_members() { awk -F '[ :]+' '/^[^ ]/ { top = $1 } top == "services" && /^  node[0-9]+:/ { print $2 }' <<<"$CONFIG"; }
configured_size() { if [ "$(section services node5)" ]; then echo 5; else echo 3; fi; }

configured_data() { # MEMBER: the volume, or the path on the host, that has its data directory
  local directory source volume
  directory=$(configured "$1" ETCD_DATA_DIR)
  source=$(section services "$1" | awk -v directory="${directory:-$DEFAULT_DATA_DIR}/" '
    $1 == "-" { source = "" }
    $1 == "source:" { source = $0 }
    $1 == "target:" && index(directory, $2 "/") == 1 { found = source }
    END { print found }' | value_of source)
  volume=$(section volumes "$source" | value_of name)
  echo "${volume:-$source}"
}
