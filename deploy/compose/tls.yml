# Adds TLS and tokens to docker-compose.yml. deploy/compose/up makes the files below SLOTKEEPER_SECRETS and starts both together.

x-server: &server
  SLOTKEEPER_AUTH: required
  SLOTKEEPER_ADMIN_TOKEN_FILE: /etc/slotkeeper/admin.token
  SLOTKEEPER_TLS_CERT: /etc/slotkeeper/server.pem
  SLOTKEEPER_TLS_KEY: /etc/slotkeeper/server-key.pem
  SLOTKEEPER_TLS_CA: /etc/slotkeeper/ca.pem
  # For the health check and `docker exec`.
  SLOTKEEPER_SERVERS: https://127.0.0.1:7400
  SLOTKEEPER_TOKEN_FILE: /etc/slotkeeper/admin.token

x-agent: &agent
  SLOTKEEPER_SERVERS: https://server-1:7400,https://server-2:7400,https://server-3:7400
  SLOTKEEPER_TLS_CA: /etc/slotkeeper/ca.pem
  SLOTKEEPER_TOKEN_FILE: /etc/slotkeeper/worker.token
  # The containers have no capabilities, so the work of all owners runs as the agent's user.
  SLOTKEEPER_WORK_USER: slotkeeper
  SLOTKEEPER_AGENT_CONFIG: /etc/slotkeeper/agent.toml

services:
  server-1:
    environment: *server
    volumes: ["${SLOTKEEPER_SECRETS:?run deploy/compose/up}/servers:/etc/slotkeeper:ro"]
  server-2:
    environment: *server
    volumes: ["${SLOTKEEPER_SECRETS}/servers:/etc/slotkeeper:ro"]
  server-3:
    environment: *server
    volumes: ["${SLOTKEEPER_SECRETS}/servers:/etc/slotkeeper:ro"]
  agent-1:
    environment: *agent
    volumes: ["${SLOTKEEPER_SECRETS}/agent-1:/etc/slotkeeper:ro"]
  agent-2:
    environment: *agent
    volumes: ["${SLOTKEEPER_SECRETS}/agent-2:/etc/slotkeeper:ro"]
  agent-3:
    environment: *agent
    volumes: ["${SLOTKEEPER_SECRETS}/agent-3:/etc/slotkeeper:ro"]
