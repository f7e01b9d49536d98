# A node, or a connector: docker build -f deploy/Dockerfile -t tessaridb:0.4.0 .
#
# The images are of one version each. To pin their bytes, too, append @sha256:.. as `docker buildx imagetools inspect`
# shows it.
ARG RUST=rust:1.100.1-bookworm
ARG DEBIAN=debian:12.11-slim

FROM ${RUST} AS source
# The slim Rust image lacks what librdkafka is built with.
WORKDIR /src
COPY . .
# The commit in --version comes from .git. A linked worktree has no such directory, so there add:
#   --build-arg TESSARIDB_COMMIT="$(git describe --always --abbrev=12 --exclude='*' --dirty=-modified)"
ARG TESSARIDB_COMMIT
RUN --mount=type=cache,target=/usr/local/cargo/registry \
    --mount=type=cache,target=/src/target \
    cargo build --profile dist --locked && \
    install -s target/dist/tessaridb target/dist/tessaridb-connect /usr/local/bin/

# In the release archive, this stage provides the programs, and nothing is compiled. See deploy/package.
FROM ${DEBIAN} AS archive
COPY bin/tessaridb bin/tessaridb-connect /usr/local/bin/
RUN chmod 0755 /usr/local/bin/tessaridb*

FROM ${DEBIAN}
# The connector needs OpenSSL, and verifies hosted clusters, registries and runs with the CA certificates.
# hadolint ignore=DL3008
RUN apt-get update && apt-get install --yes --no-install-recommends ca-certificates libssl3 && \
    rm -rf /var/lib/apt/lists/*
# Volumes take the owner of the directory they are mounted over.
RUN groupadd --system --gid 10001 tessaridb && \
    useradd --system --uid 10001 --gid 10001 --no-create-home --home-dir /var/lib/tessaridb tessaridb && \
    install -d -m 0700 -o tessaridb -g tessaridb /var/lib/tessaridb /etc/tessaridb/pki /etc/tessaridb/authority
COPY --from=source /usr/local/bin/tessaridb /usr/local/bin/tessaridb-connect /usr/local/bin/
# This fails if the programs need another architecture, or a newer glibc or OpenSSL.
RUN tessaridb --version && tessaridb-connect --version
USER 10001:10001
VOLUME /var/lib/tessaridb
# TessariQL over HTTP, Kafka clients, the other members.
EXPOSE 9080 9092 9180
# SIGTERM, as docker sends it, makes the node transfer its leaderships. Give it time: docker stop --time 60.
STOPSIGNAL SIGTERM
# A node is healthy if it is ready and in sync, and a connector while it runs.
HEALTHCHECK --interval=5s --timeout=6s --start-period=60s --retries=3 CMD ["tessaridb", "health-check"]
ENTRYPOINT ["tessaridb"]
CMD ["/var/lib/tessaridb", "--serve=0.0.0.0:9080", "--kafka=0.0.0.0:9092", "--kafka-plain-names", "--kafka-auto-create"]
# Any argument of `docker run` replaces CMD. A node's flags without a PATH are added to this copy of it.
ENV TESSARIDB_DEFAULT_ARGUMENTS="/var/lib/tessaridb --serve=0.0.0.0:9080 --kafka=0.0.0.0:9092 \
    --kafka-plain-names --kafka-auto-create"
