# From the root of the repository: docker build --file deploy/container/Dockerfile --tag spine .
FROM docker.io/library/rust:1.100-slim AS build
# The build runs benchmarks to record a profile, and one of them needs `ss`.
RUN apt-get update && apt-get install --yes --no-install-recommends iproute2
WORKDIR /src
COPY . .
RUN cargo x package image

# `--build-context files=target/package/image` replaces this stage by files that are built already.
FROM scratch AS files
COPY --from=build /src/target/package/image/ /

FROM scratch
COPY --from=files /root-files/ /
COPY --from=files --chown=65532:65532 /empty/ /tmp/
COPY --from=files --chown=65532:65532 /empty/ /var/lib/spine/
USER 65532:65532
# The command line in `docker exec` uses the credential of a server that `spine init` has set up.
ENV SPINE_CONTEXT=/var/lib/spine/identity/context.env
EXPOSE 8500 8501 8502 8600 8600/udp
ENTRYPOINT ["/usr/bin/spine"]
# A published port doesn't reach the container's loopback address, on which `spine dev` listens by default.
CMD ["dev", "--http-addr=0.0.0.0:8500", "--grpc-addr=0.0.0.0:8502", "--dns-addr=0.0.0.0:8600"]
