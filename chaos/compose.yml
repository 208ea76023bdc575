# Gives the servers of docker-compose.yml a store and a wall clock that chaos/scenario controls (scenarios/machines.rs).
# The scenario applies this file for one run and sets its variables.

x-server: &server
  volumes: ["${CHAOS_MACHINES}:/chaos"]

services:
  server-1:
    <<: *server
    env_file: ["${CHAOS_MACHINES}/environment-1"]
  server-2:
    <<: *server
    env_file: ["${CHAOS_MACHINES}/environment-2"]
  server-3:
    <<: *server
    env_file: ["${CHAOS_MACHINES}/environment-3"]
