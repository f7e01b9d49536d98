# Adds TLS and the owner `root` to compose.yaml. Use it from the first start on:
#
#   export TESSARIDB_PASSWORD='a long password'
#   docker compose -f deploy/compose.yaml -f deploy/compose.secure.yaml up --build --detach
#   docker compose -f deploy/compose.yaml cp one:/etc/tessaridb/pki/ca.pem .
#   tessaridb status --at localhost:9080 --tls-authority ca.pem --user root
x-owner: &owner
  TESSARIDB_INITIAL_USER: root
  TESSARIDB_INITIAL_PASSWORD: ${TESSARIDB_PASSWORD:?set it to the password of the first owner}

x-healthcheck: &healthcheck
  test: ["CMD", "tessaridb", "ready", "--in-sync", "localhost:9080", "--tls-authority=/etc/tessaridb/pki/ca.pem"]

services:
  one:
    environment:
      <<: *owner
      TESSARIDB_TLS_CERT: /etc/tessaridb/pki/one.pem
      TESSARIDB_TLS_KEY: /etc/tessaridb/pki/one.key
    healthcheck: *healthcheck

  two:
    environment:
      <<: *owner
      TESSARIDB_TLS_CERT: /etc/tessaridb/pki/two.pem
      TESSARIDB_TLS_KEY: /etc/tessaridb/pki/two.key
    healthcheck: *healthcheck

  three:
    environment:
      <<: *owner
      TESSARIDB_TLS_CERT: /etc/tessaridb/pki/three.pem
      TESSARIDB_TLS_KEY: /etc/tessaridb/pki/three.key
    healthcheck: *healthcheck

  form:
    environment:
      <<: *owner
      TESSARIDB_TLS_AUTHORITY: /etc/tessaridb/pki/ca.pem
    volumes:
      - pki:/etc/tessaridb/pki:ro

volumes:
  pki:
