# A cluster of three nodes on this machine: docker compose up
#
# Clients of this machine connect to 127.0.0.1:7411, 127.0.0.1:7421 or 127.0.0.1:7431; containers in the same network
# connect to quorate-1:7411, quorate-2:7411 or quorate-3:7411. These nodes have no secret, and so no logins: do not
# publish their ports to a network that you do not trust. docs/operating/security.md shows how to secure a cluster.
#
# The status pages are at http://127.0.0.1:7413/, and on the ports 7423 and 7433.

# All services use the image that quorate-1 builds. With `build` in each, podman-compose would compile it once for each.
x-image: &image
  image: quorate:local
  pull_policy: never

x-node: &node
  <<: *image
  restart: unless-stopped
  # A node hands over leadership and answers open requests before it ends.
  stop_grace_period: 15s
  healthcheck:
    test: [CMD, quorate, ready]
    interval: 2s
    timeout: 5s
    retries: 3
    start_period: 30s

x-environment: &environment
  # The nodes have no secret, and listen beyond the loopback of their containers.
  QUORATE_ALLOW: anonymous
  # The log shows each invalidation of a cached key, with its name. Remove this line if names are secret.
  QUORATE_LOG_KEYS: "on"
  QUORATE_PEER_LISTEN: 0.0.0.0:7412
  QUORATE_INITIAL_CLUSTER: 1=quorate-1:7412,2=quorate-2:7412,3=quorate-3:7412
  # For Redis clients in other containers: QUORATE_SENTINEL_MASTER=mymaster docker compose up
  QUORATE_SENTINEL_MASTER: ${QUORATE_SENTINEL_MASTER:-}
  QUORATE_SENTINEL_FAIL_FAST: ${QUORATE_SENTINEL_FAIL_FAST:-}

services:
  quorate-1:
    <<: *node
    build: .
    environment:
      <<: *environment
      QUORATE_NODE_ID: 1
      QUORATE_ADVERTISE: 127.0.0.1:7411
      QUORATE_SENTINEL_ADVERTISE: quorate-1:7411
    ports: ["127.0.0.1:7411:7411", "127.0.0.1:7413:7413"]
    volumes: ["quorate-1:/var/lib/quorate"]

  quorate-2:
    <<: *node
    environment:
      <<: *environment
      QUORATE_NODE_ID: 2
      QUORATE_ADVERTISE: 127.0.0.1:7421
      QUORATE_SENTINEL_ADVERTISE: quorate-2:7411
    ports: ["127.0.0.1:7421:7411", "127.0.0.1:7423:7413"]
    volumes: ["quorate-2:/var/lib/quorate"]

  quorate-3:
    <<: *node
    environment:
      <<: *environment
      QUORATE_NODE_ID: 3
      QUORATE_ADVERTISE: 127.0.0.1:7431
      QUORATE_SENTINEL_ADVERTISE: quorate-3:7411
    ports: ["127.0.0.1:7431:7411", "127.0.0.1:7433:7413"]
    volumes: ["quorate-3:/var/lib/quorate"]

  # Measures the cluster: docker compose run --build --rm bench
  bench:
    <<: *image
    profiles: [bench]
    command:
      - bench-client
      - set
      - --servers=quorate-1:7411,quorate-2:7411,quorate-3:7411
      - --clients=64
      - --seconds=10
      - --runs=1
    healthcheck:
      disable: true
    depends_on:
      quorate-1: {condition: service_healthy}
      quorate-2: {condition: service_healthy}
      quorate-3: {condition: service_healthy}

volumes:
  quorate-1:
  quorate-2:
  quorate-3:
