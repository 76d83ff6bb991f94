# Sourced by .ci/run: what each stage reads, so that a strict run can skip one that has passed with the same inputs.
# shellcheck shell=bash

# What the programs in chaos/ and bench/ need. No page is among it, since records are written to pages.
PROGRAMS=(raftkv chaos bench deploy/package deploy/requirements-dev.lock pyproject.toml Makefile .ci/records.sh
  ':!bench/results' ':!*.md')

files() { git ls-files --cached --with-tree=HEAD --others --exclude-standard -- "$@"; }

# All files, but of the test modules only those in these folders. test_ci.py checks that they import no others.
with_tests_of() {
  files ':!*/test_*.py'
  files "$@"
}

# Prints the files that a stage reads. One that is not named here reads all.
inputs() {
  case $1 in
  seeds | bugs) files "${PROGRAMS[@]}" tests/sim tests/support ':!*/test_*.py' ;;
  upstream) files "${PROGRAMS[@]}" tests/e2e/upstream ;;
  compatibility) with_tests_of tests/e2e/other_clients | grep -vE '\.md$|^docs/images/|^bench/results/' ;;
  kubernetes | corruption | availability | bench | registry | large | overload | interfaces | faults)
    files "${PROGRAMS[@]}"
    ;;
  chaos | grpcio) files "${PROGRAMS[@]}" .ci ;;
  sim) with_tests_of tests/sim ;;
  cluster) with_tests_of "${CLUSTER_FOLDERS[@]}" ;;
  upgrade) with_tests_of "${UPGRADE_FOLDERS[@]}" ;;
  compiled) with_tests_of "${CLUSTER_FOLDERS[@]}" tests/sim ;;
  smoke | compose | podman) with_tests_of tests/e2e/deploy ;;
  arm64) with_tests_of tests/e2e/platforms ;;
  kubeadm) with_tests_of tests/e2e/kubeadm ;;
  *) files ;;
  esac
}

# Prints the inputs of a stage that differ from the commit.
uncommitted() {
  git status --porcelain --no-renames --untracked-files=all | cut -c4- | grep -Fxf <(inputs "$1")
}

# Prints a hash of a stage's files, of the Python that runs it, and of the variables that choose what it runs.
stamp() {
  {
    inputs "$1" | xargs -d '\n' sha256sum
    inputs "$1" | xargs -d '\n' stat -c %a
    .venv/bin/python -VV
    env | grep -E '^(PYTEST|RAFTKV_|COMPILED|SIM|CHAOS|SMOKE|KUBEADM|KUBERNETES=|UPSTREAM|BENCH)' | sort
  } 2>&1 | sha256sum | cut -d' ' -f1
}

record_stamp() { record_of "$1" | sha256sum | cut -d' ' -f1; }
