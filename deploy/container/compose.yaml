# Three servers on one machine: run `docker compose up --wait` in this folder.
# On empty volumes they found a cluster with TLS and access control. The volumes of a cluster without an identity
# keep their mode and their ports.

x-container: &container
  # Only `prepare` builds the image, if it is missing, so that Spine is compiled once.
  image: spine
  pull_policy: never
  read_only: true
  cap_drop: [ALL]

x-server: &server
  <<: *container
  depends_on:
    prepare: { condition: service_completed_successfully }
  environment:
    SPINE_DATA_DIR: /var/lib/spine
    SPINE_GRPC_ADDR: 0.0.0.0:8502
    SPINE_DNS_ADDR: 0.0.0.0:8600
    SPINE_PEER_ADDR: 0.0.0.0:8300
    SPINE_SERVERS: spine-1,spine-2,spine-3
    SPINE_EXPECT: "3"
    # For clients of the published ports.
    SPINE_CERTIFICATE_NAMES: localhost,127.0.0.1
    # For a volume whose data has no identity. Each server finds itself in the list by its host name.
    SPINE_FALLBACK_SETTINGS: |
      http-addr = "0.0.0.0:8500"
      initial-cluster = ["spine-1=spine-1:8300", "spine-2=spine-2:8300", "spine-3=spine-3:8300"]
  healthcheck:
    test: ["CMD", "/usr/bin/spine", "nodes"]
    interval: 5s
    start_period: 1m
  restart: unless-stopped
  # A server that stops hands over leadership and writes a checkpoint.
  stop_grace_period: 90s

services:
  # Writes the founding secret once, and ends. No server sees the volume with the recovery file. Both volumes are
  # mounted where the image's user owns a directory, which makes that user their owner.
  prepare:
    <<: *container
    build: { context: ../.., dockerfile: deploy/container/Dockerfile }
    command: [init, --prepare, --out=/var/lib/spine, --recovery-file=/tmp/spine-recovery.txt]
    volumes: ["founding:/var/lib/spine", "recovery:/tmp"]

  spine-1:
    <<: *server
    hostname: spine-1
    command: [init, --advertise=spine-1, --founding-secret-file=/etc/spine/founding-secret]
    ports: ["127.0.0.1:8500:8500", "127.0.0.1:8501:8501", "127.0.0.1:8502:8502"]
    volumes: ["spine-1:/var/lib/spine", "founding:/etc/spine:ro"]

  spine-2:
    <<: *server
    hostname: spine-2
    command: [init, --advertise=spine-2, --founding-secret-file=/etc/spine/founding-secret]
    ports: ["127.0.0.1:8510:8500", "127.0.0.1:8511:8501", "127.0.0.1:8512:8502"]
    volumes: ["spine-2:/var/lib/spine", "founding:/etc/spine:ro"]

  spine-3:
    <<: *server
    hostname: spine-3
    command: [init, --advertise=spine-3, --founding-secret-file=/etc/spine/founding-secret]
    ports: ["127.0.0.1:8520:8500", "127.0.0.1:8521:8501", "127.0.0.1:8522:8502"]
    volumes: ["spine-3:/var/lib/spine", "founding:/etc/spine:ro"]

volumes:
  founding:
  recovery:
  spine-1:
  spine-2:
  spine-3:
