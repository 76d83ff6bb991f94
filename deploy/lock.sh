#!/bin/sh
# Regenerates the lock files from pyproject.toml, for `make lock`. Arguments go to pip-compile, such as --upgrade.
set -eu
cd "$(dirname "$0")/.."
python=${PYTHON:-python3}
# What installs on the oldest supported Python installs on the newer ones, but not the reverse.
"$python" -c 'import sys; sys.exit(sys.version_info[:2] != (3, 11) and "this needs Python 3.11: make lock PYTHON=python3.11")'

tools=$(mktemp -d)
trap 'rm -rf "$tools"' EXIT
"$python" -m venv "$tools"
"$tools/bin/python" -m pip install --quiet --disable-pip-version-check pip-tools==7.5.2
pins() {
  CUSTOM_COMPILE_COMMAND='make lock' "$tools/bin/pip-compile" --quiet --strip-extras \
    --no-emit-index-url --no-emit-trusted-host --no-emit-find-links "$@"
}

pins "$@" --generate-hashes --all-extras --output-file deploy/requirements.lock pyproject.toml
RAFTKV_COMPILED=1 pins "$@" --generate-hashes --allow-unsafe --only-build-deps --build-deps-for wheel \
  --output-file deploy/requirements-build.lock pyproject.toml

# Constraints for any choice of dependency groups, which pip-compile cannot read itself. Without hashes: pip accepts
# none beside an editable install.
"$python" -c '
import tomllib
with open("pyproject.toml", "rb") as file:
    project = tomllib.load(file)
print("pip", *project["project"]["dependencies"], *sum(project["dependency-groups"].values(), []), sep="\n")
' | pins "$@" --allow-unsafe --no-annotate --output-file deploy/requirements-dev.lock -
