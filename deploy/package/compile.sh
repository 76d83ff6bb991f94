#!/bin/sh
# Compiles the request path (compiling.py) into build/compiled, a copy of the package. The Makefile calls this.
#   compile.sh build          compile, if the sources have changed since the last time. Fails if that is impossible
#   compile.sh run COMMAND    run a command, with the compiled modules if they are up to date
#   compile.sh serve COMMAND  the same, and on first use compile in the background for the next start
set -eu
cd "$(dirname "$0")/../.."
root=$PWD
python=$root/.venv/bin/python
compiled=$root/build/compiled
log=build/compile.log

log_message() { echo "$*" >&2; }

# With the level, so that neither `make run` nor a benchmark gets the unoptimized build of a CI run.
sum() {
  {
    printf %s "${MYPYC_OPT_LEVEL-}"
    find raftkv deploy/package -name '*.py' -type f | LC_ALL=C sort | xargs sha256sum
  } | sha256sum
}

is_current() { [ "$(cat "$compiled/sources" 2>/dev/null)" = "$(sum)" ]; }

can_compile() {
  command -v "${CC:-cc}" >/dev/null && "$python" -c '
import os, sys, sysconfig
sys.exit(not os.path.exists(os.path.join(sysconfig.get_path("include"), "Python.h")))'
}

build() {
  mkdir -p build
  exec 9>build/lock
  flock 9  # another build may be in progress
  if is_current; then return; fi
  if ! can_compile; then
    log_message "Running uncompiled: compiling needs a C compiler and Python's headers (Debian: gcc, python3-dev)"
    return 1
  fi
  sources=$(sum)
  rm -rf build/new
  progress=
  if [ -t 2 ]; then progress=/dev/tty; fi
  if ! RAFTKV_COMPILED=1 RAFTKV_PROGRESS=$progress \
    "$python" deploy/package/setup.py --quiet egg_info --egg-base build \
    build --build-lib build/new --build-temp build/objects >$log 2>&1; then
    log_message "raftkv could not be compiled, so it runs uncompiled. See $log"
    return 1
  fi
  # Without bytecode a member would compile it at each start where PYTHONDONTWRITEBYTECODE is set.
  "$python" -m compileall -q build/new/raftkv
  echo "$sources" >build/new/sources
  rm -rf "$compiled"
  mv build/new "$compiled"
}

case ${1-} in
build)
  is_current || log_message "Compiling raftkv (one to three minutes) ..."
  build
  ;;
run | serve)
  mode=$1
  shift
  if is_current; then
    # PYTHONSAFEPATH keeps the sources in the current directory from shadowing the compiled modules.
    export PYTHONSAFEPATH=1 PYTHONPATH="$compiled:$root${PYTHONPATH:+:$PYTHONPATH}"
  elif [ -e "$compiled" ]; then
    log_message "The sources have changed since they were compiled, or MYPYC_OPT_LEVEL has, so raftkv runs uncompiled: \`make compiled\` compiles them again"
  elif [ "$mode" = serve ] && can_compile; then
    log_message "Compiling raftkv in the background (a few minutes): it is faster from the next start on"
    (setsid nice deploy/package/compile.sh build >/dev/null 2>&1 </dev/null &)
  fi
  exec "$@"
  ;;
*)
  sed -n '2,5s/^# *//p' "$0" >&2
  exit 2
  ;;
esac
