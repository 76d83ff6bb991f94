#!/bin/sh
# Compiles what every request passes (compiling.py) into build/compiled, a copy of the package. The Makefile calls this.
#   compile.sh build          compile, if the sources have changed since the last time. Fails if that is impossible
#   compile.sh run COMMAND    run a command, with the compiled modules if they are those of the sources
#   compile.sh serve COMMAND  the same, and the first time compile in the background for the next one
set -eu
cd "$(dirname "$0")/../.."
root=$PWD
python=$root/.venv/bin/python
made=$root/build/compiled
log=build/compile.log

say() { echo "$*" >&2; }

sum() { find raftkv deploy/package -name '*.py' -type f | LC_ALL=C sort | xargs sha256sum | sha256sum; }

is_current() { [ "$(cat "$made/sources" 2>/dev/null)" = "$(sum)" ]; }

can_compile() {
  command -v "${CC:-cc}" >/dev/null && "$python" -c '
import os, sys, sysconfig
sys.exit(not os.path.exists(os.path.join(sysconfig.get_path("include"), "Python.h")))'
}

build() {
  mkdir -p build
  exec 9>build/lock
  flock 9  # another build may be under way
  if is_current; then return; fi
  if ! can_compile; then
    say "The Python sources run: to compile them takes a C compiler and Python's headers (Debian: gcc, python3-dev)"
    return 1
  fi
  sources=$(sum)
  rm -rf build/new
  progress=
  if [ -t 2 ]; then progress=/dev/tty; fi
  if ! RAFTKV_COMPILED=1 RAFTKV_PROGRESS=$progress \
    "$python" deploy/package/setup.py --quiet egg_info --egg-base build \
    build --build-lib build/new --build-temp build/objects >$log 2>&1; then
    say "raftkv could not be compiled, so the Python sources run: $log says why"
    return 1
  fi
  # Without bytecode a member would compile it at each start where PYTHONDONTWRITEBYTECODE is set.
  "$python" -m compileall -q build/new/raftkv
  echo "$sources" >build/new/sources
  rm -rf "$made"
  mv build/new "$made"
}

case ${1-} in
build)
  is_current || say "Compiling raftkv (one to two minutes) ..."
  build
  ;;
run | serve)
  mode=$1
  shift
  if is_current; then
    # The first of these keeps the current directory, with the sources, from going before the others.
    export PYTHONSAFEPATH=1 PYTHONPATH="$made:$root${PYTHONPATH:+:$PYTHONPATH}"
  elif [ -e "$made" ]; then
    say "The sources have changed since they were compiled, so the sources run: \`make compiled\` compiles them again"
  elif [ "$mode" = serve ] && can_compile; then
    say "Compiling raftkv in the background (a minute or two): it is faster from the next start on"
    (setsid nice deploy/package/compile.sh build >/dev/null 2>&1 </dev/null &)
  fi
  exec "$@"
  ;;
*)
  sed -n '2,5s/^# *//p' "$0" >&2
  exit 2
  ;;
esac
