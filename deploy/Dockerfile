# A node, or a connector: docker build -f deploy/Dockerfile -t tessaridb:0.1.0 .
#
# The images are of one version each. To pin their bytes, too, append @sha256:.. as `docker buildx imagetools inspect`
# shows it.
# The slim image lacks what librdkafka and OpenSSL are built with.
ARG RUST=rust:1.95.0-bookworm
ARG DEBIAN=debian:12.11-slim

FROM ${RUST} AS build
WORKDIR /src
COPY . .
# The build does not see .git. For the commit in --version, add:
#   --build-arg TESSARIDB_COMMIT="$(git describe --always --abbrev=12 --exclude='*' --dirty=-modified)"
ARG TESSARIDB_COMMIT
RUN --mount=type=cache,target=/usr/local/cargo/registry \
    --mount=type=cache,target=/src/target \
    cargo build --release --locked && \
    install -s target/release/tessaridb target/release/tessaridb-connect /usr/local/bin/

FROM ${DEBIAN}
# Volumes take the owner of the directory they are mounted over.
RUN groupadd --system --gid 10001 tessaridb && \
    useradd --system --uid 10001 --gid 10001 --no-create-home --home-dir /var/lib/tessaridb tessaridb && \
    install -d -m 0700 -o tessaridb -g tessaridb /var/lib/tessaridb /etc/tessaridb/pki /etc/tessaridb/authority
COPY --from=build /usr/local/bin/tessaridb /usr/local/bin/tessaridb-connect /usr/local/bin/
# The connector verifies hosted clusters, registries and runs with these.
COPY --from=build /etc/ssl/certs/ca-certificates.crt /etc/ssl/certs/
USER 10001:10001
VOLUME /var/lib/tessaridb
# TessariQL over HTTP, Kafka clients, the other members.
EXPOSE 9080 9092 9180
# SIGTERM, as docker sends it, makes the node transfer its leaderships. Give it time: docker stop --time 60.
STOPSIGNAL SIGTERM
# Under TLS: tessaridb ready --in-sync localhost:9080 --tls-authority FILE.
HEALTHCHECK --interval=5s --timeout=6s --start-period=60s --retries=3 CMD ["tessaridb", "ready", "--in-sync", "127.0.0.1:9080"]
ENTRYPOINT ["tessaridb"]
CMD ["/var/lib/tessaridb", "--serve", "0.0.0.0:9080", "--kafka", "0.0.0.0:9092", "--kafka-plain-names", "--kafka-auto-create"]
