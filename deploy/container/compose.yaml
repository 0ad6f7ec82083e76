# Three servers on one machine: run `docker compose up --wait` in this folder.
# Everybody who reaches a port may read and write, so the ports are published on this machine only.

x-server: &server
  build: { context: ../.., dockerfile: deploy/container/Dockerfile }
  command: ["serve"]
  environment:
    SPINE_GOVERNANCE: open
    SPINE_DATA_DIR: /var/lib/spine
    SPINE_HTTP_ADDR: 0.0.0.0:8500
    SPINE_GRPC_ADDR: 0.0.0.0:8502
    SPINE_DNS_ADDR: 0.0.0.0:8600
    SPINE_PEER_ADDR: 0.0.0.0:8300
    # Each server finds itself in this list by its host name.
    SPINE_INITIAL_CLUSTER: spine-1=spine-1:8300,spine-2=spine-2:8300,spine-3=spine-3:8300
  healthcheck:
    test: ["CMD", "/usr/bin/spine", "nodes"]
    interval: 5s
    start_period: 1m
  restart: unless-stopped
  # A server that stops hands over leadership and writes a checkpoint.
  stop_grace_period: 90s
  read_only: true
  cap_drop: [ALL]

services:
  spine-1:
    <<: *server
    hostname: spine-1
    ports: ["127.0.0.1:8500:8500", "127.0.0.1:8502:8502"]
    volumes: ["spine-1:/var/lib/spine"]

  spine-2:
    <<: *server
    hostname: spine-2
    ports: ["127.0.0.1:8510:8500", "127.0.0.1:8512:8502"]
    volumes: ["spine-2:/var/lib/spine"]

  spine-3:
    <<: *server
    hostname: spine-3
    ports: ["127.0.0.1:8520:8500", "127.0.0.1:8522:8502"]
    volumes: ["spine-3:/var/lib/spine"]

volumes:
  spine-1:
  spine-2:
  spine-3:
