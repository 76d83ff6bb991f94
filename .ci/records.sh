# Sourced by .ci/run: the stages of `make records`, which write or confirm the figures of the manual.
# shellcheck shell=bash

RELIABILITY=docs/internals/reliability.md
BENCHMARKS=docs/reference/benchmarks.md

# Prints what the manual has of a stage's record.
record_of() {
  local name=$1
  case $1 in
  compatibility) cat docs/reference/compatibility.md ;;
  bugs) name="planted bugs" ;;
  faults) name="3 members" ;;
  esac
  sed -En "/^<!-- (recorded, )?$name: ?begin/,/end -->$/p" $RELIABILITY $BENCHMARKS
}

# The stages seeds, bugs and upstream also serve as checks, which must not change the checkout.
# shellcheck disable=SC2154 # set by .ci/run
write_flag() { if $is_recording; then echo "--write $RELIABILITY"; fi; }

# Runs a comparison that writes to a page, and fails unless it has. If it has, its exit code only says that a result
# was poor, and a measurement is not repeated for that.
compare_in() { # PAGE COMMAND...
  local before
  before=$(stat -c %y "$1")
  "${@:2}" || true
  [ "$(stat -c %y "$1")" != "$before" ]
}

# Builds what is measured, and then lets the load average fall, which a record states if it is high.
settle() {
  unset MYPYC_OPT_LEVEL
  make compiled
  sync
  sleep 120
}

# A new seed that fails shows a fault that the change need not have caused, so only a strict run fails.
stage_seeds() {
  local first seed
  # New ones each day. On the same day, an interrupted record resumes.
  first=$(($(date +%y%m%d) * 10000 + 1))
  make sim SIM="--seeds $first..$((first + 1199)) $(write_flag)" | tee "$LOGS/seeds.txt" && return
  grep -q '^seed [0-9]*:' "$LOGS/seeds.txt"
  for seed in $(sed -n 's/^seed \([0-9]*\):.*/\1/p' "$LOGS/seeds.txt" | head -3); do
    make sim SIM="--seed $seed --save seed_$seed" >"$LOGS/seed_$seed.txt" 2>&1 || true
    mv "tests/sim/regressions/seed_$seed.json" "$LOGS"
    echo "FAULT seed $seed fails: make sim SIM=\"--seed $seed\". Its scenario is $LOGS/seed_$seed.json"
  done
}

stage_bugs() {
  make sim SIM="--bugs $(write_flag)"
  has_toxiproxy || return 0
  # This bug shows only if a resumed leader handles a read before it hears from its successor, which may not happen for
  # a minute. The run stops after the first round that fails. A failure for another reason has caught nothing.
  make chaos CHAOS="--subject deposed_reads --plain --seed 1 --minutes 6 --faults pause --workloads register,append" |
    tee "$LOGS/deposed-reads.txt" || true
  grep -q '^FAILED: .*: every key is linearizable' "$LOGS/deposed-reads.txt" ||
    { echo "the member that serves reads after it was deposed was not caught"; return 1; }
}

# Some of these tests must finish three commands within a lease of two seconds, so each gets a core.
stage_upstream() { make upstream UPSTREAM="--jobs $(nproc) $(write_flag)"; }

stage_kubernetes() { make kubernetes; }

# The page takes only the clients' results from the run. The other tests of the rules are part of every CI run.
stage_compatibility() {
  install_tools
  make compatibility PYTEST="-n auto tests/e2e/other_clients"
}

stage_corruption() {
  local campaign=(.venv/bin/python -m chaos.campaign --seed 1 --write "$RELIABILITY") etcd
  make setup
  etcd=$(.venv/bin/python -c 'from bench.etcd import build; build("etcdutl"); print(build("etcd"))')
  "${campaign[@]}"
  compare_in $RELIABILITY "${campaign[@]}" --subject etcd --etcd "$etcd"
}

stage_faults() { make chaos CHAOS="--seconds 3600 --write $RELIABILITY"; }

stage_availability() { compare_in $RELIABILITY make chaos CHAOS="--compare --write $RELIABILITY"; }

stage_bench() {
  settle
  make bench BENCH=--publish
}

stage_registry() {
  settle
  make bench BENCH="registry --nodes 5000,2500,1000 --publish"
}

stage_large() {
  settle
  make bench BENCH="large --size-gb 1 --publish"
}

stage_overload() {
  settle
  compare_in $BENCHMARKS make bench BENCH="overload --clients 60 --list-mb 50 --baseline-s 4 --publish"
}

stage_interfaces() {
  settle
  make bench BENCH="interfaces --publish"
}
