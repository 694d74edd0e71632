# The image of a Quorate node. It also holds the command line `quorate` and `bench-client`.
#
# A node starts only with QUORATE_SECRET_FILE, or with QUORATE_ALLOW=anonymous, which opens it to everyone.
#
# The build needs BuildKit (the default since Docker 23) or Podman, and about 4 GB of memory.
# Other base images: docker compose build --build-arg RUNTIME_IMAGE=docker.io/library/debian:trixie-slim

# The version of Rust with which the workflows test Quorate. Podman and Buildah need the full name of an image.
ARG RUST_IMAGE=docker.io/library/rust:1.100.1-slim-trixie
# The server needs libstdc++, which both of these images have.
ARG RUNTIME_IMAGE=gcr.io/distroless/cc-debian13

FROM ${RUST_IMAGE} AS build
# Luau, which runs the scripts, is written in C++. The slim images of Rust have only a C compiler.
# Python collects the licences.
RUN command -v c++ && command -v python3 || (apt-get update && apt-get install --yes --no-install-recommends g++ python3)
WORKDIR /src
COPY . .
# Each compiler process needs its own memory, so their number must not follow the number of cores.
ARG BUILD_JOBS=2
ARG RUST_IMAGE
ARG TARGETARCH
# The cache mounts keep the downloaded and compiled dependencies for the next build. Cargo compares modification times:
# without `touch`, the image of an older checkout would get the cached programs of a newer one.
RUN --mount=type=cache,id=quorate-registry,target=/usr/local/cargo/registry,sharing=locked \
    --mount=type=cache,id=quorate-target-${RUST_IMAGE}-${TARGETARCH},target=/target,sharing=locked \
    find . -type f -exec touch {} + && \
    cargo build --jobs "$BUILD_JOBS" --target-dir /target --profile dist --locked \
        -p quorate-server -p quorate-cli -p quorate-bench-client && \
    mkdir /programs /data && \
    cp /target/dist/quorate-server /target/dist/quorate /target/dist/bench-client /programs && \
    python3 deploy/packages/licenses.py "$(rustc --print host-tuple)" quorate-bench-client >LICENSE-THIRD-PARTY

FROM ${RUNTIME_IMAGE}
COPY --from=build /programs/ /usr/local/bin/
COPY --from=build /src/LICENSE-* /usr/share/doc/quorate/
# A new volume takes its owner from this directory.
COPY --from=build --chown=65532:65532 /data /var/lib/quorate
# Otherwise a container without a named volume would lose its data when it is replaced.
VOLUME /var/lib/quorate
USER 65532:65532
ENV QUORATE_DATA_DIR=/var/lib/quorate \
    QUORATE_LISTEN=0.0.0.0:7411 \
    QUORATE_ADMIN_LISTEN=0.0.0.0:7413 \
    QUORATE_ADVERTISE=127.0.0.1:7411
# Clients, other nodes, health and metrics.
EXPOSE 7411 7412 7413
HEALTHCHECK --interval=5s --timeout=5s --start-period=30s CMD ["quorate", "ready"]
CMD ["quorate-server"]
