# Build from the root of the repository. See docs/guides/containers.md.
#   docker build -f deploy/docker/Dockerfile -t quorate:0.1.0 .
#   docker build -f deploy/docker/Dockerfile -t quorate-chaos:0.1.0 --target chaos .

FROM rust:1-trixie AS build
WORKDIR /src
COPY . .
RUN --mount=type=cache,target=/usr/local/cargo/registry --mount=type=cache,target=/src/target \
    cargo build --locked --profile dist --no-default-features --bin quorate && \
    strip -o /quorate target/dist/quorate

FROM debian:trixie-slim AS base
# curl is for health checks and webhooks. The chaos job needs pkill in the pods that it kills.
RUN apt-get update \
    && apt-get install -y --no-install-recommends ca-certificates curl procps tzdata \
    && rm -rf /var/lib/apt/lists/* \
    && groupadd --gid 10001 quorate \
    && useradd --uid 10001 --gid 10001 --home-dir /var/lib/quorate --shell /usr/sbin/nologin quorate \
    && install -d -o quorate -g quorate /etc/quorate /var/lib/quorate
COPY --from=build /quorate /usr/local/bin/quorate
WORKDIR /var/lib/quorate
ENTRYPOINT ["quorate"]

FROM base AS chaos
RUN apt-get update && apt-get install -y --no-install-recommends kubectl && rm -rf /var/lib/apt/lists/*
USER 10001:10001

FROM base
USER 10001:10001
CMD ["--help"]
