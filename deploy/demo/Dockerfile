# Images for compose.yaml, from the root of the repository: the registry, the Python programs, and those with `spine run`.
FROM rust:1.100-slim AS build
WORKDIR /src
COPY . .
RUN cargo build --release --locked --bin spine

FROM debian:stable-slim AS registry
COPY --from=build /src/target/release/spine /usr/local/bin/spine
USER nobody
ENTRYPOINT ["spine"]

FROM python:3.15-slim AS python
WORKDIR /demo
COPY deploy/demo/requirements.txt .
RUN pip install --no-cache-dir --no-deps --requirement requirements.txt
COPY client/python /src/hms_spine
RUN pip install --no-cache-dir --no-deps --no-build-isolation /src/hms_spine
COPY deploy/demo/kiosk.py deploy/demo/photo.py deploy/demo/gateway.py ./
ENV PYTHONUNBUFFERED=1
USER nobody
ENTRYPOINT ["python"]

FROM python AS spine-run
COPY --from=build /src/target/release/spine /usr/local/bin/spine
ENTRYPOINT ["spine"]
