#!/usr/bin/env bash
# Builds the emulated machine in build/arm64: `vmlinuz`, a kernel with 16 KiB pages, and `initrd`, with Python and the
# compiled raftkv. Each part is kept until its inputs change. conftest.py checks what this needs.
set -euo pipefail
cd "$(dirname "$0")/../../../.."
HERE=tests/e2e/platforms/arm64
OUT=$PWD/build/arm64
ROOT=$OUT/python/root
PYTHON=/usr/bin/python3.11 # the machine's version: mypyc's C and the bytecode depend on it

# `part NAME INPUT...` calls build_NAME with the empty directory $OUT/NAME, unless that was built from the same inputs.
part() {
  local name=$1 sum
  sum=$(find $HERE/build.sh "${@:2}" -type f ! -name '*.pyc' | LC_ALL=C sort | xargs sha256sum | sha256sum)
  if [ "$(cat "$OUT/$name/inputs" 2>/dev/null)" = "$sum" ]; then return; fi
  rm -rf "${OUT:?}/$name"
  mkdir "$OUT/$name"
  "build_$name" "$OUT/$name"
  echo "$sum" >"$OUT/$name/inputs"
}

# The emulated Python would be slow at this, and repeat it after each boot.
write_bytecode() { $PYTHON -m compileall -q --invalidation-mode unchecked-hash -x '/(test|lib2to3|pygments)/' "$@"; }

build_kernel() {
  local version file number=100
  mmdebstrap --variant=extract --arch=arm64 --include=linux-image-arm64-16k trixie "$1/debian"
  cp "$1"/debian/boot/vmlinuz-* "$OUT/vmlinuz"
  version=$(ls "$1/debian/usr/lib/modules")
  depmod -b "$1/debian/usr" "$version"
  modprobe -d "$1/debian/usr" -S "$version" --show-depends --all \
    crc32c_generic virtio_pci virtio_blk virtio_net virtio_rng ext4 9pnet_virtio 9p >"$1/needed"
  # Numbered, because `init` must load each module after those that it depends on.
  mkdir "$1/modules"
  # shellcheck disable=SC2013
  for file in $(awk '/^insmod/ && !seen[$2]++ {print $2}' "$1/needed"); do
    xz -dc "$file" >"$1/modules/$number.ko"
    number=$((number + 1))
  done
  rm -r "$1/debian"
}

build_python() {
  tests/e2e/platforms/arm64.sh "$1"
  write_bytecode "$ROOT/site" "$ROOT/usr/lib/python3.11"
}

# With the sources, tools and setup.py of deploy/Dockerfile. setuptools takes the compiler, its flags and the suffix of
# modules from the arm64 Python's own configuration.
build_raftkv() {
  $PYTHON -m venv --without-pip "$1/tools"
  .venv/bin/python -m pip --python "$1/tools" install -q --no-compile --only-binary :all: \
    --require-hashes -r deploy/requirements-build.lock
  cp "$ROOT/usr/lib/python3.11/_sysconfigdata__aarch64-linux-gnu.py" "$1/tools/lib/python3.11/site-packages"
  cp -r --parents pyproject.toml README.md LICENSE deploy/package raftkv "$1"
  env -C "$1" -u CC -u CFLAGS -u MYPYC_OPT_LEVEL RAFTKV_COMPILED=1 \
    _PYTHON_SYSCONFIGDATA_NAME=_sysconfigdata__aarch64-linux-gnu \
    CPPFLAGS="-I$ROOT/usr/include/python3.11 -idirafter $ROOT/usr/include" \
    tools/bin/python deploy/package/setup.py --quiet build --build-lib site
  write_bytecode "$1/site"
}

# `archive DIRECTORY ARGUMENT...` packs the files that `find ARGUMENT...` lists there.
archive() { (cd "$1" && find "${@:2}" | cpio --quiet -o -H newc); }

mkdir -p "$OUT"
exec 9>"$OUT/lock"
flock 9 # each worker of pytest calls this
part kernel
part python tests/e2e/platforms/arm64.sh deploy/requirements.lock
part raftkv raftkv pyproject.toml deploy/package deploy/requirements-build.lock
# The kernel unpacks one archive after the other.
{
  archive "$ROOT" . ! -path './usr/share/*' ! -path './usr/include/*' ! -name '*.a'
  archive "$OUT/kernel" modules
  archive "$OUT/raftkv" site
  archive $HERE init
} >"$OUT/initrd.part"
mv "$OUT/initrd.part" "$OUT/initrd"
