# The image of a node. Build it in the root of a checkout:
#
#     docker build --file examples/containers/Dockerfile --tag localhost/raftcluster .
#
# `podman build` takes the same arguments, and needs `--format docker` to keep the health check.
# docs/cluster/containers.md says how to run the image.

# Any base with apt will do if its python3 is 3.14 or later, and comes with its headers.
ARG BASE=docker.io/library/python:3.15-slim

FROM ${BASE} AS runtime
RUN apt-get update \
    && DEBIAN_FRONTEND=noninteractive apt-get install --yes --no-install-recommends ca-certificates curl tini \
    && rm -rf /var/lib/apt/lists/*

FROM runtime AS build
RUN apt-get update \
    && DEBIAN_FRONTEND=noninteractive apt-get install --yes --no-install-recommends gcc libc6-dev
RUN python3 -m venv /usr/local/lib/raftcluster
COPY . /src
# The constraints are the versions of the libraries with which this checkout was tested.
# Unlike --build-constraint, the variable does not stop a pip that is too old to know it.
RUN PIP_BUILD_CONSTRAINT=/src/constraints.txt \
    /usr/local/lib/raftcluster/bin/pip install --no-cache-dir --constraint /src/constraints.txt \
    '/src[cli,quarantine,schema,web]'
# pip succeeds even if the C extension does not compile, because the extension is optional.
RUN /usr/local/lib/raftcluster/bin/raftcluster version | grep '^extension  *in use$'

FROM runtime
COPY --from=build /usr/local/lib/raftcluster /usr/local/lib/raftcluster
COPY examples/containers/probe /usr/local/bin/
# A new named volume takes its owner from the folder on which it is mounted.
RUN groupadd --gid 9777 raftcluster \
    && useradd --uid 9777 --gid 9777 --no-create-home --home-dir /nonexistent --shell /usr/sbin/nologin raftcluster \
    && install -d --owner raftcluster --group raftcluster /data /marks /run/raftcluster \
    && chmod 755 /usr/local/bin/probe

# The data directory is below the volume's root, which may belong to root and contain lost+found.
# The marker file needs a second volume, because its purpose is to outlast the first.
# A container may not use nftables. Its network decides who reaches the ports.
# [::] is every address, IPv4 or IPv6.
ENV PATH=/usr/local/lib/raftcluster/bin:$PATH \
    RAFTCLUSTER_DIR=/data/node \
    RAFTCLUSTER_MARKS=/marks \
    RAFTCLUSTER_NO_FIREWALL=1 \
    RAFTCLUSTER_POLICY=inet:[::]:10023 \
    RAFTCLUSTER_WEB=[::]:9778
EXPOSE 9777 9778 10023

# With a name instead of a number, Kubernetes could not verify that the user is not root.
USER 9777:9777

# This asks /live and not /ready, because some orchestrators restart unhealthy containers, or hide their names.
# Without a quorum no node is ready, and neither measure would bring the quorum back.
HEALTHCHECK --interval=10s --timeout=5s --start-period=30s CMD ["probe", "live"]

# tini passes on a signal that arrives before Python has started, and reaps what an alarm command leaves behind.
ENTRYPOINT ["tini", "--", "raftcluster"]
CMD ["serve"]
