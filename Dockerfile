# The image of a Quorate node. It also holds the command line `quorate` and `bench-client`.
#
# Other base images: docker compose build --build-arg RUNTIME_IMAGE=debian:trixie-slim
ARG RUST_IMAGE=rust:1-slim-trixie
# The server needs libstdc++, which both of these images have.
ARG RUNTIME_IMAGE=gcr.io/distroless/cc-debian13

FROM ${RUST_IMAGE} AS build
# Luau, which runs the scripts, is written in C++. The slim images of Rust have only a C compiler.
# Python collects the licences.
RUN command -v c++ && command -v python3 || (apt-get update && apt-get install --yes --no-install-recommends g++ python3)
WORKDIR /src
COPY . .
RUN cargo build --profile dist --locked -p quorate-server -p quorate-client -p quorate-bench-client && mkdir /data
RUN python3 deploy/packages/licenses.py "$(rustc --print host-tuple)" quorate-bench-client >LICENSE-THIRD-PARTY

FROM ${RUNTIME_IMAGE}
COPY --from=build /src/target/dist/quorate-server /src/target/dist/quorate \
    /src/target/dist/bench-client /usr/local/bin/
COPY --from=build /src/LICENSE-* /usr/share/doc/quorate/
# A new volume takes its owner from this directory.
COPY --from=build --chown=65532:65532 /data /var/lib/quorate
USER 65532:65532
ENV QUORATE_DATA_DIR=/var/lib/quorate \
    QUORATE_LISTEN=0.0.0.0:7411 \
    QUORATE_ADMIN_LISTEN=0.0.0.0:7413 \
    QUORATE_ADVERTISE=127.0.0.1:7411
# Clients, other nodes, health and metrics.
EXPOSE 7411 7412 7413
HEALTHCHECK --interval=5s --timeout=5s --start-period=30s CMD ["quorate", "ready"]
CMD ["quorate-server"]
