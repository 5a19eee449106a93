# Three replicated nodes on one machine. See README.md in this directory.
#
#   POSTGRES_PASSWORD=secret docker compose -f docker/compose.yaml up --build
#   psql -h 127.0.0.1 -p 5432 -U postgres
name: cortexdb

x-cortexdb: &cortexdb
  image: cortexdb
  pull_policy: never

x-certificates: &certificates
  CORTEX_CLUSTER_CA: /etc/cortexdb-certs/ca.crt
  CORTEX_CLUSTER_CERT: /etc/cortexdb-certs/node.crt
  CORTEX_CLUSTER_KEY: /etc/cortexdb-certs/node.key

x-node: &node
  <<: *cortexdb
  restart: unless-stopped
  # A stopping node finishes its transactions and hands over its shards.
  stop_grace_period: 60s
  # Unlike the image's own check, this one fails without a quorum. The image has no HTTP client.
  healthcheck:
    test:
      - CMD
      - bash
      - -c
      - exec 3<>/dev/tcp/127.0.0.1/8432 && printf 'GET /readiness HTTP/1.0\r\n\r\n' >&3 && head -1 <&3 | grep -q ' 200 '
  depends_on: { certs: { condition: service_completed_successfully } }
  environment:
    <<: *certificates
    CORTEX_CLUSTER_LISTEN: 0.0.0.0:7400
    CORTEX_JOIN: node-1,node-2,node-3
    CORTEX_HTTP: 0.0.0.0:8432
    # The console accepts a password only over HTTPS.
    CORTEX_TLS_CERT: /etc/cortexdb-certs/node.crt
    CORTEX_TLS_KEY: /etc/cortexdb-certs/node.key
    # Without a limit, each node would count on the whole machine.
    CORTEX_MEMORY: ${NODE_MEMORY:-2GB}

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

  node-1:
    <<: *node
    command: [node, --advertise, node-1]
    volumes: [node-1:/var/lib/cortexdb, certs:/etc/cortexdb-certs:ro]
    ports: ["127.0.0.1:5432:5432", "127.0.0.1:8432:8432"]

  node-2:
    <<: *node
    command: [node, --advertise, node-2]
    volumes: [node-2:/var/lib/cortexdb, certs:/etc/cortexdb-certs:ro]
    ports: ["127.0.0.1:5433:5432", "127.0.0.1:8433:8432"]

  node-3:
    <<: *node
    command: [node, --advertise, node-3]
    volumes: [node-3:/var/lib/cortexdb, certs:/etc/cortexdb-certs:ro]
    ports: ["127.0.0.1:5434:5432", "127.0.0.1:8434:8432"]

  init:
    <<: *cortexdb
    command: [init, --connect, node-1, --replicas, "3", --wait, "600", --if-not-exists]
    healthcheck: { disable: true }
    environment:
      <<: *certificates
      POSTGRES_PASSWORD: ${POSTGRES_PASSWORD:?set POSTGRES_PASSWORD}
    # The nodes become healthy only after this service.
    depends_on: [node-1, node-2, node-3]
    volumes: [certs:/etc/cortexdb-certs:ro]

volumes:
  certs:
  node-1:
  node-2:
  node-3:
