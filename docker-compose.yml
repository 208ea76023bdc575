# Three servers and three agents on one private network.
#
#   docker compose up   builds the image if it is missing, and starts the cluster
#   docker/compose-up   needs no registry, and waits until all containers are healthy
#
# Works with docker-compose 1.29.2, and with Compose v2 and later. Only the three API ports are published, on 127.0.0.1.
#
# Settings, all optional:
#   SLOTKEEPER_IMAGE          the image to run and to build; never pulled (slotkeeper:local)
#   SLOTKEEPER_BUILD_TARGET   the target of the Dockerfile (runtime)
#   SLOTKEEPER_BASE_IMAGE     the image below it (debian:trixie-slim)
#   SLOTKEEPER_PORT_1 to _3   the published API ports (7411, 7412, 7413)
#   SLOTKEEPER_AGENT_SLOTS    slots of each agent (8)
#   SLOTKEEPER_ALLOW_COMMANDS whether jobs may run any command in the agents' containers (false)
#   SLOTKEEPER_MEMORY_LIMIT   memory of each container (1g)
#   SLOTKEEPER_LOG            filter of the logs (info)

x-slotkeeper: &slotkeeper
  image: "${SLOTKEEPER_IMAGE:-slotkeeper:local}"
  # server-1 builds the image. Compose v2 would first ask Docker Hub for its name.
  pull_policy: never
  init: true
  user: "10001:10001"
  read_only: true
  tmpfs: ["/tmp:mode=1777,size=16m"]
  cap_drop: [ALL]
  security_opt: ["no-new-privileges:true"]
  restart: unless-stopped
  # Longer than a server needs to hand leadership over and to close its files.
  stop_grace_period: 20s
  mem_limit: "${SLOTKEEPER_MEMORY_LIMIT:-1g}"
  pids_limit: 512
  networks: [cluster]
  logging:
    driver: json-file
    options: {max-size: "10m", max-file: "3"}

x-server: &server
  <<: *slotkeeper
  command: [server]
  ulimits:
    nofile: {soft: 16384, hard: 16384}

x-server-environment: &server-environment
  SLOTKEEPER_LOG: "${SLOTKEEPER_LOG:-info}"
  # No tokens: the ports are published only on 127.0.0.1. deploy/compose/up starts a secured cluster.
  SLOTKEEPER_AUTH: "off"
  SLOTKEEPER_API_ADDR: "0.0.0.0:7400"
  SLOTKEEPER_PEER_ADDR: "0.0.0.0:7401"
  # The same list on each of the first members; later starts ignore it.
  SLOTKEEPER_INITIAL_CLUSTER: "server-1:7401,server-2:7401,server-3:7401"

x-agent: &agent
  <<: *slotkeeper
  command: [agent]
  depends_on: [server-1, server-2, server-3]

x-agent-environment: &agent-environment
  SLOTKEEPER_LOG: "${SLOTKEEPER_LOG:-info}"
  # The health check asks these as well: an agent that can reach no server is not healthy.
  SLOTKEEPER_SERVERS: "http://server-1:7400,http://server-2:7400,http://server-3:7400"
  SLOTKEEPER_SLOTS: "${SLOTKEEPER_AGENT_SLOTS:-8}"
  SLOTKEEPER_ALLOW_COMMANDS: "${SLOTKEEPER_ALLOW_COMMANDS:-false}"
  # On a volume: without its earlier directory, a new container must wait for the `keep_for` of the old one's work.
  SLOTKEEPER_WORK_DIR: /var/lib/slotkeeper/work

services:
  server-1:
    <<: *server
    # Only here, because parallel builds of one tag fail. docker-compose 1.29 needs this service to be the first.
    build:
      context: .
      target: "${SLOTKEEPER_BUILD_TARGET:-runtime}"
      args:
        BASE_IMAGE: "${SLOTKEEPER_BASE_IMAGE:-debian:trixie-slim}"
    hostname: server-1
    environment:
      <<: *server-environment
      SLOTKEEPER_ADVERTISE_API_ADDR: "server-1:7400"
      SLOTKEEPER_ADVERTISE_PEER_ADDR: "server-1:7401"
    ports: ["127.0.0.1:${SLOTKEEPER_PORT_1:-7411}:7400"]
    volumes: ["server-1-data:/var/lib/slotkeeper"]

  server-2:
    <<: *server
    hostname: server-2
    environment:
      <<: *server-environment
      SLOTKEEPER_ADVERTISE_API_ADDR: "server-2:7400"
      SLOTKEEPER_ADVERTISE_PEER_ADDR: "server-2:7401"
    ports: ["127.0.0.1:${SLOTKEEPER_PORT_2:-7412}:7400"]
    volumes: ["server-2-data:/var/lib/slotkeeper"]

  server-3:
    <<: *server
    hostname: server-3
    environment:
      <<: *server-environment
      SLOTKEEPER_ADVERTISE_API_ADDR: "server-3:7400"
      SLOTKEEPER_ADVERTISE_PEER_ADDR: "server-3:7401"
    ports: ["127.0.0.1:${SLOTKEEPER_PORT_3:-7413}:7400"]
    volumes: ["server-3-data:/var/lib/slotkeeper"]

  agent-1:
    <<: *agent
    hostname: agent-1
    environment:
      <<: *agent-environment
      SLOTKEEPER_ID: agent-1
    volumes: ["agent-1-work:/var/lib/slotkeeper"]

  agent-2:
    <<: *agent
    hostname: agent-2
    environment:
      <<: *agent-environment
      SLOTKEEPER_ID: agent-2
    volumes: ["agent-2-work:/var/lib/slotkeeper"]

  agent-3:
    <<: *agent
    hostname: agent-3
    environment:
      <<: *agent-environment
      SLOTKEEPER_ID: agent-3
    volumes: ["agent-3-work:/var/lib/slotkeeper"]

networks:
  cluster:
    driver: bridge

volumes:
  server-1-data: {}
  server-2-data: {}
  server-3-data: {}
  agent-1-work: {}
  agent-2-work: {}
  agent-3-work: {}
