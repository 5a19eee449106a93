# Separate processes without replicas: a meta process, three shards, and gateways on ports 5432 and 5433.
# This file opens the volumes that compose.yaml of version 0.3 created.
#
#   POSTGRES_PASSWORD=secret docker compose -f docker/compose-processes.yaml up --build
#   psql -h 127.0.0.1 -p 5432 -U postgres
#
# Every process answers to its service's name. The processes authenticate each other with a certificate that the service
# `certs` creates at the first start (docker/README.md).
name: cortexdb

x-cortexdb: &cortexdb
  image: cortexdb
  pull_policy: never
  restart: unless-stopped
  # A clean end finishes running statements first.
  stop_grace_period: 30s

x-certificates: &certificates
  CORTEX_CLUSTER_CA: /etc/cortexdb-certs/ca.crt
  CORTEX_CLUSTER_CERT: /etc/cortexdb-certs/node.crt
  CORTEX_CLUSTER_KEY: /etc/cortexdb-certs/node.key

services:
  certs:
    <<: *cortexdb
    # Several services that build one tag would conflict.
    build:
      context: ..
      dockerfile: docker/Dockerfile
      args:
        PROFILE: ${PROFILE:-release}
        CORTEX_COMMIT: ${CORTEX_COMMIT:-}
    restart: "no"
    healthcheck: { disable: true }
    entrypoint: [sh, -ec]
    # node.key arrives last, so that an interrupted run starts over. No process needs ca.key.
    command:
      - |
        cd /etc/cortexdb-certs
        if [ -e node.key ]; then exit 0; fi
        rm -rf new
        cortexdb certs --dir new node
        rm new/ca.key
        mv new/ca.crt new/node.crt .
        mv new/node.key .
        rmdir new
    volumes: [certs:/etc/cortexdb-certs]

  meta:
    <<: *cortexdb
    command: [meta]
    environment:
      <<: *certificates
      CORTEX_LISTEN: 0.0.0.0:7400
      CORTEX_ADVERTISE: meta:7400
      POSTGRES_PASSWORD: ${POSTGRES_PASSWORD:?set POSTGRES_PASSWORD}
    depends_on: { certs: { condition: service_completed_successfully } }
    volumes: [meta:/var/lib/cortexdb, certs:/etc/cortexdb-certs:ro]

  shard-1:
    <<: *cortexdb
    command: [shard]
    environment:
      <<: *certificates
      CORTEX_LISTEN: 0.0.0.0:7401
      CORTEX_ADVERTISE: shard-1:7401
      CORTEX_JOIN: meta:7400
    depends_on: { meta: { condition: service_healthy } }
    volumes: [shard-1:/var/lib/cortexdb, certs:/etc/cortexdb-certs:ro]

  shard-2:
    <<: *cortexdb
    command: [shard]
    environment:
      <<: *certificates
      CORTEX_LISTEN: 0.0.0.0:7401
      CORTEX_ADVERTISE: shard-2:7401
      CORTEX_JOIN: meta:7400
    depends_on: { meta: { condition: service_healthy } }
    volumes: [shard-2:/var/lib/cortexdb, certs:/etc/cortexdb-certs:ro]

  shard-3:
    <<: *cortexdb
    command: [shard]
    environment:
      <<: *certificates
      CORTEX_LISTEN: 0.0.0.0:7401
      CORTEX_ADVERTISE: shard-3:7401
      CORTEX_JOIN: meta:7400
    depends_on: { meta: { condition: service_healthy } }
    volumes: [shard-3:/var/lib/cortexdb, certs:/etc/cortexdb-certs:ro]

  gateway-1: &gateway
    <<: *cortexdb
    command: [gateway]
    environment:
      <<: *certificates
      CORTEX_LISTEN: 0.0.0.0:5432
      CORTEX_ADVERTISE: gateway-1:5432
      CORTEX_JOIN: meta:7400
      POSTGRES_PASSWORD: ${POSTGRES_PASSWORD:?set POSTGRES_PASSWORD}
    depends_on:
      shard-1: { condition: service_healthy }
      shard-2: { condition: service_healthy }
      shard-3: { condition: service_healthy }
    volumes: [certs:/etc/cortexdb-certs:ro]
    ports: ["127.0.0.1:5432:5432"]

  gateway-2:
    <<: *gateway
    environment:
      <<: *certificates
      CORTEX_LISTEN: 0.0.0.0:5432
      CORTEX_ADVERTISE: gateway-2:5432
      CORTEX_JOIN: meta:7400
      POSTGRES_PASSWORD: ${POSTGRES_PASSWORD:?set POSTGRES_PASSWORD}
    ports: ["127.0.0.1:5433:5432"]

volumes:
  certs:
  meta:
  shard-1:
  shard-2:
  shard-3:
