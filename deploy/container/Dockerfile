# From the root of the repository: docker build --file deploy/container/Dockerfile --tag spine .
FROM docker.io/library/rust:1.100-slim AS build
WORKDIR /src
COPY . .
# A plain release, linked statically, because the image has no libraries.
RUN cargo rustc --release --locked --package=spine-node --bin=spine -- \
    -Ctarget-feature=+crt-static -Cstrip=symbols -Clink-arg=-Wl,-z,pack-relative-relocs \
    -Clink-arg=deploy/static/name_services.c -Clink-arg=-Wl,--undefined=__nss_configure_lookup
RUN cargo x package --binary target/release/spine image

# For the faster binary of the packages, run `cargo x package image`, which takes about an hour. Then replace this
# stage with `--build-context files=target/package/image`.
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
