#!/bin/sh
# Installs an emulated arm64 Python with raftkv's dependencies in DIR. `DIR/bin/python-arm64 -m raftkv serve` then runs
# a member, and `DIR/bin/python-arm64 -m pytest --real-exec tests/unit/storage` the tests.
# Run it from the top of a checkout. It needs .venv, Debian's qemu-user, and micromamba.
set -eu
root=$(realpath -m "${1:?usage: tests/e2e/platforms/arm64.sh DIR}")

CONDA_OVERRIDE_GLIBC=2.28 micromamba create -y -q -p "$root" --platform linux-aarch64 -c conda-forge --no-pyc \
  python=3.11 sysroot_linux-aarch64=2.28
grep -oE '^[a-z][^ ]*==[^ ]+' deploy/requirements.lock >"$root/requirements.txt"
# shellcheck disable=SC2046  # one word for each tag
.venv/bin/python -m pip install -q --target "$root/site" --only-binary :all: --python-version 3.11 \
  --platform manylinux2014_aarch64 $(seq -f '--platform=manylinux_2_%g_aarch64' 17 28) \
  -r "$root/requirements.txt" pytest pytest-asyncio pytest-timeout pytest-xdist hypothesis grpcio

# -0 makes this script sys.executable, so child processes are emulated too.
cat >"$root/bin/python-arm64" <<END
#!/bin/sh
ulimit -v 8000000 # qemu cannot map the 64 GiB that a store asks for by default
PYTHONPATH='$PWD:$root/site' exec qemu-aarch64 -L '$root/aarch64-conda-linux-gnu/sysroot' \\
  -0 '$root/bin/python-arm64' '$root/bin/python3.11' "\$@"
END
chmod +x "$root/bin/python-arm64"
