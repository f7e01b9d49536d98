# Three members of one store behind a balancer, on one machine:
#
#   docker compose -f deploy/compose.yaml up --build --detach
#
# Kafka clients connect to localhost:9092, and the console is at http://localhost:9080. compose.secure.yaml adds TLS and
# users. Two services create certificates and form the store. They change nothing when they run again.
#
# Containers in the network `tessaridb_default` connect to the members directly: one:9092,two:9092,three:9092.
#
# The store has no users, so only this machine reaches its ports. For clients on other machines, add users first. Then
# put PUBLISH=0.0.0.0 and BALANCER=THIS-MACHINE:9092 into deploy/.env. If 172.30.92.0/24 is in use, replace it in this file.
name: tessaridb

x-image: &image
  image: tessaridb:0.4.0
  # The service `certificates` builds it.
  pull_policy: never

x-confined: &confined
  read_only: true
  cap_drop: [ALL]
  security_opt: ["no-new-privileges:true"]

x-member: &member
  <<: [*image, *confined]
  command:
    - /var/lib/tessaridb
    - --serve=0.0.0.0:9080
    - --kafka=0.0.0.0:9092
    - --kafka=outside=0.0.0.0:9094
    - --kafka-plain-names
    - --kafka-auto-create
  restart: unless-stopped
  # SIGTERM makes the member transfer its leaderships first.
  stop_grace_period: 60s
  depends_on:
    certificates:
      condition: service_completed_successfully
  ulimits:
    nofile: 65536

services:
  # The CA's private key stays in a volume that no member sees.
  certificates:
    <<: [*image, *confined]
    build:
      context: ..
      dockerfile: deploy/Dockerfile
    entrypoint: ["sh", "-euc"]
    command:
      - |
        cd /etc/tessaridb/authority
        [ -e three.pem ] || tessaridb certs . --node one two three --also haproxy
        cp -p ca.pem one.pem one.key two.pem two.key three.pem three.key ../pki
    network_mode: none
    volumes:
      - authority:/etc/tessaridb/authority
      - pki:/etc/tessaridb/pki

  one:
    <<: *member
    environment: &settings
      TESSARIDB_KAFKA_ADVERTISE: one:9092,outside=${BALANCER:-localhost:9092}
      TESSARIDB_CLUSTER_ADDRESS: 0.0.0.0:9180
      TESSARIDB_CLUSTER_CREDENTIAL: /etc/tessaridb/pki/one.pem
      TESSARIDB_CLUSTER_KEY: /etc/tessaridb/pki/one.key
      TESSARIDB_CLUSTER_AUTHORITY: /etc/tessaridb/pki/ca.pem
      # A member that lost its volume first asks these addresses for its store.
      TESSARIDB_CLUSTER_MEMBERS: one:9180,two:9180,three:9180
      TESSARIDB_PROXY_PROTOCOL_FROM: &haproxy 172.30.92.200
      # The lease must expire before haproxy gives up on a silent member.
      TESSARIDB_LEASE_MS: "1200"
    volumes:
      - one:/var/lib/tessaridb
      - pki:/etc/tessaridb/pki:ro

  two:
    <<: *member
    environment:
      <<: *settings
      TESSARIDB_KAFKA_ADVERTISE: two:9092,outside=${BALANCER:-localhost:9092}
      TESSARIDB_CLUSTER_CREDENTIAL: /etc/tessaridb/pki/two.pem
      TESSARIDB_CLUSTER_KEY: /etc/tessaridb/pki/two.key
    volumes:
      - two:/var/lib/tessaridb
      - pki:/etc/tessaridb/pki:ro

  three:
    <<: *member
    environment:
      <<: *settings
      TESSARIDB_KAFKA_ADVERTISE: three:9092,outside=${BALANCER:-localhost:9092}
      TESSARIDB_CLUSTER_CREDENTIAL: /etc/tessaridb/pki/three.pem
      TESSARIDB_CLUSTER_KEY: /etc/tessaridb/pki/three.key
    volumes:
      - three:/var/lib/tessaridb
      - pki:/etc/tessaridb/pki:ro

  form:
    <<: [*image, *confined]
    command: ["form", "--at=one:9080", "one=one:9180", "two=two:9180", "three=three:9180"]
    healthcheck:
      disable: true
    # The command waits for the members itself. On a formed store it succeeds without a user, and with a member down.
    depends_on:
      one: { condition: service_started }
      two: { condition: service_started }
      three: { condition: service_started }

  haproxy:
    <<: *confined
    image: haproxy:2.6.12-alpine
    restart: unless-stopped
    ulimits:
      nofile: 20000
    # Before the store is formed, each member is a store of its own, and one that a client declared something in would
    # no longer be able to join.
    depends_on:
      form:
        condition: service_completed_successfully
    networks:
      default:
        ipv4_address: *haproxy
    ports:
      - "${PUBLISH:-127.0.0.1}:9092:9092"
      - "${PUBLISH:-127.0.0.1}:9080:9080"
    volumes:
      - ./haproxy/haproxy.cfg:/usr/local/etc/haproxy/haproxy.cfg:ro
    healthcheck:
      test: ["CMD", "wget", "-q", "-O", "/dev/null", "http://127.0.0.1:9080/ready"]
      interval: 5s
      timeout: 5s
      retries: 12

networks:
  default:
    ipam:
      config:
        - subnet: 172.30.92.0/24
          # No other container may get the address of haproxy, which members trust.
          ip_range: 172.30.92.0/25

volumes:
  authority:
  pki:
  one:
  two:
  three:
