# Two images (docs/operations/images.md). From the top of the checkout:
#   docker build -f deploy/Dockerfile -t raftkv .                       a member, with defaults for a container
#   docker build -f deploy/Dockerfile -t raftkv-etcd --target etcd .    a drop-in for etcd's image

ARG BASE=python:3.15-slim-bookworm

FROM ${BASE} AS pip
ENV PIP_DISABLE_PIP_VERSION_CHECK=1 PIP_NO_CACHE_DIR=1 PIP_ROOT_USER_ACTION=ignore
WORKDIR /build

# Every package is a wheel that is checked against the hashes in a lock file.
FROM pip AS wheel
COPY deploy/requirements-build.lock ./
RUN python3 -m venv --without-pip tools \
 && python3 -m pip --python tools/bin/python install --no-compile --only-binary :all: --require-hashes -r requirements-build.lock
# 1: mypyc compiles the request path (docs/internals/contributing.md). 0: a faster build, and slower members.
ARG RAFTKV_COMPILED=1
RUN case "$RAFTKV_COMPILED" in \
      0) ;; \
      1) apt-get update && apt-get install --yes --no-install-recommends gcc libc6-dev && rm -rf /var/lib/apt/lists/* ;; \
      *) echo "RAFTKV_COMPILED is '$RAFTKV_COMPILED': set it to 0 or 1" >&2; exit 2 ;; \
    esac
COPY pyproject.toml README.md LICENSE ./
COPY deploy/package deploy/package
COPY raftkv raftkv
# For tests: 0 compiles sooner, to slower code.
ARG MYPYC_OPT_LEVEL=
RUN python3 -m pip --python tools/bin/python wheel --no-deps --no-build-isolation --wheel-dir wheels .

# BuildKit installs the dependencies while it builds the wheel. Hash-based bytecode keeps builds reproducible.
FROM pip AS build
COPY deploy/requirements.lock ./
RUN python3 -m venv --without-pip /opt/raftkv \
 && python3 -m pip --python /opt/raftkv/bin/python3 install --no-compile --only-binary :all: --require-hashes -r requirements.lock \
 && python3 -m compileall -q --invalidation-mode unchecked-hash /opt/raftkv/lib
COPY --from=wheel /build/wheels wheels
COPY deploy/healthcheck.py /opt/raftkv/share/
# The checkout's file modes depend on its owner's umask, hence chmod.
RUN python3 -m pip --python /opt/raftkv/bin/python3 install --no-compile --no-deps --no-index wheels/*.whl \
 && python3 -m compileall -q --invalidation-mode unchecked-hash /opt/raftkv/lib/python3*/site-packages/raftkv \
 && chmod -R u=rwX,go=rX /opt/raftkv/share /opt/raftkv/lib/python3*/site-packages/raftkv*

FROM ${BASE} AS runtime
LABEL org.opencontainers.image.title="raftkv" \
      org.opencontainers.image.description="A Raft-replicated, etcd-v3-compatible key-value store"
# The base has no bytecode of the standard library, and a read-only container would compile it at every start.
RUN python3 -m compileall -q --invalidation-mode unchecked-hash -x '/(tests?|idlelib|lib2to3|site-packages)/' \
      "$(python3 -c 'import sysconfig; print(sysconfig.get_path("stdlib"))')" \
 && for name in raftkv etcd etcdctl etcdutl; do ln -s /opt/raftkv/bin/raftkv /usr/local/bin/$name; done
COPY --from=build /opt/raftkv /opt/raftkv
STOPSIGNAL SIGTERM

# Like etcd's own image: root, no entry point, no settings, no volume and no health check.
FROM runtime AS etcd
WORKDIR /var/etcd
WORKDIR /var/lib/etcd
EXPOSE 2379 2380
CMD ["/usr/local/bin/etcd"]

FROM runtime AS raftkv
# A numeric user, so that Kubernetes can see that it is not root. New volumes take their owner from the directory.
RUN groupadd --gid 10001 raftkv \
 && useradd --uid 10001 --gid raftkv --no-create-home --home-dir /var/lib/raftkv --shell /usr/sbin/nologin raftkv \
 && install -d -m 0700 -o raftkv -g raftkv /var/lib/raftkv
# Flags, ETCD_* variables and a configuration file all override these defaults. Probes and /metrics have their own port
# with plain HTTP, even if clients use TLS.
ENV PATH=/opt/raftkv/bin:$PATH \
    PYTHONDONTWRITEBYTECODE=1 \
    RAFTKV_DEFAULTS="--data-dir=/var/lib/raftkv \
--listen-client-urls=http://0.0.0.0:2379 \
--advertise-client-urls=http://localhost:2379 \
--listen-peer-urls=http://0.0.0.0:2380 \
--listen-metrics-urls=http://0.0.0.0:2381"
USER 10001:10001
WORKDIR /var/lib/raftkv
VOLUME /var/lib/raftkv
EXPOSE 2379 2380 2381
# Checks /livez and not /readyz, so that a member that cannot reach the others is not killed for that.
HEALTHCHECK --interval=10s --timeout=10s --start-period=90s --retries=3 \
    CMD ["python3", "-I", "-S", "/opt/raftkv/share/healthcheck.py", "/livez"]
ENTRYPOINT ["raftkv"]
CMD ["serve"]
