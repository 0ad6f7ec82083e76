# The programs of run.py as containers. Run `docker compose up` in this folder, then `docker compose stop email-svc`,
# `start email-svc` or `kill email-svc`.
name: spine-demo

services:
  registry:
    build: { context: ../.., dockerfile: deploy/demo/Dockerfile, target: registry }
    # The other containers can reach both ports. `ports` publishes the HTTP port on this machine only.
    command: ["dev", "--http-addr", "0.0.0.0:8500", "--grpc-addr", "0.0.0.0:8502"]
    ports: ["127.0.0.1:8500:8500"]
    healthcheck:
      test: ["CMD", "spine", "members", "--addr", "127.0.0.1:8502"]
      interval: 1s
      timeout: 5s
      retries: 60

  email-svc:
    build: { context: ../.., dockerfile: deploy/demo/Dockerfile, target: python }
    command: ["kiosk.py", "email-svc", "--host", "0.0.0.0", "--port", "5001", "--url", "http://email-svc:5001"]
    environment: { REG_URL: "http://registry:8500" }
    depends_on: { registry: { condition: service_healthy } }
    # A kiosk needs time to deregister. Without this line, Podman 4.3 kills it at once.
    stop_grace_period: 10s

  photo-svc:
    build: { context: ../.., dockerfile: deploy/demo/Dockerfile, target: spine-run }
    command: ["run", "photo-svc", "--addr", "registry:8502", "--port", "5002", "--http", "/health", "--", "python", "photo.py", "--host", "0.0.0.0", "--port", "5002"]
    depends_on: { registry: { condition: service_healthy } }
    stop_grace_period: 10s

  gateway:
    build: { context: ../.., dockerfile: deploy/demo/Dockerfile, target: python }
    command: ["gateway.py", "--host", "0.0.0.0", "--port", "8080"]
    environment: { REG_URL: "http://registry:8500" }
    depends_on: { registry: { condition: service_healthy } }
    ports: ["127.0.0.1:8080:8080"]
