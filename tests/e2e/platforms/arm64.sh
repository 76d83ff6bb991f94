#!/bin/sh
# Installs Debian's arm64 Python, with the packages of the images, in DIR/root. arm64/build.sh makes a machine of it.
# With Debian's qemu-user it also runs without one: `DIR/bin/python-arm64 -m raftkv serve` starts a member of this
# checkout, and `DIR/bin/python-arm64 -m pytest --real-exec tests/unit/storage` runs those tests.
# Run it as root, from the top of a checkout. It needs .venv and Debian's mmdebstrap.
set -eu
dir=$(realpath -m "${1:?usage: tests/e2e/platforms/arm64.sh DIR}")
root=$dir/root

install_wheels() {
  # shellcheck disable=SC2046  # one word for each tag
  .venv/bin/python -m pip install -q --no-compile --only-binary :all: --python-version 3.11 \
    --platform manylinux2014_aarch64 $(seq -f '--platform=manylinux_2_%g_aarch64' 17 36) "$@"
}

mkdir -p "$dir/bin"
mmdebstrap --variant=extract --arch=arm64 --include=python3,libpython3-dev,libstdc++6,busybox-static bookworm "$root"
install_wheels --target "$root/site" --require-hashes -r deploy/requirements.lock
install_wheels --target "$dir/pytest" -c deploy/requirements-dev.lock \
  pytest pytest-asyncio pytest-timeout pytest-xdist hypothesis

# -0 makes this script sys.executable, so child processes are emulated too.
cat >"$dir/bin/python-arm64" <<END
#!/bin/sh
ulimit -v 8000000 # qemu cannot map the 64 GiB that a store asks for by default
PYTHONHOME='$root/usr' PYTHONPATH='$PWD:$root/site:$dir/pytest' exec qemu-aarch64 -L '$root' \\
  -0 '$dir/bin/python-arm64' '$root/usr/bin/python3.11' "\$@"
END
chmod +x "$dir/bin/python-arm64"
