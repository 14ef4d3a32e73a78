# Images of Shoal. `docker compose up --build` builds `runtime` from source. `prebuilt` takes the
# program from dist/shoal instead. It is placed before `build`, because Docker's classic builder
# runs all stages above the requested one. The program contains the browser client.
ARG RUST_IMAGE=rust:1.100-bookworm
ARG RUNTIME_IMAGE=debian:bookworm-slim

FROM ${RUNTIME_IMAGE} AS certificates
RUN apt-get update -qq && apt-get install -qq --no-install-recommends ca-certificates

FROM ${RUNTIME_IMAGE} AS base
LABEL org.opencontainers.image.title="Shoal" \
      org.opencontainers.image.description="A leaderless, Dynamo-style database" \
      org.opencontainers.image.licenses="MIT OR Apache-2.0"
# For HTTPS to login providers and to S3. The package itself would bring OpenSSL and dated logs.
COPY --from=certificates /etc/ssl/certs/ca-certificates.crt /etc/ssl/certs/
# With this date, `useradd` writes the same files on any day (scripts/release).
ARG SOURCE_DATE_EPOCH
RUN groupadd -g 10001 shoal && \
    useradd -u 10001 -g shoal -d /var/lib/shoal -s /usr/sbin/nologin shoal && \
    install -d -o shoal -g shoal -m 700 /var/lib/shoal /secret /backups
USER 10001:10001
ENV SHOAL_DATA_DIR=/var/lib/shoal SHOAL_SECRET_FILE=/secret/cluster
# Commands in the container store their sessions outside of the data volume, because that may be
# restored to an older state.
ENV XDG_STATE_HOME=/tmp
VOLUME /var/lib/shoal
# `shoal dev` keeps its data in the current directory.
WORKDIR /var/lib/shoal
STOPSIGNAL SIGTERM
HEALTHCHECK --interval=5s --timeout=5s --start-period=30s --retries=3 CMD ["shoal", "healthcheck"]
ENTRYPOINT ["shoal"]
CMD ["server"]

FROM base AS prebuilt
COPY dist/shoal /usr/local/bin/shoal

FROM ${RUST_IMAGE} AS build
WORKDIR /src
COPY . .
RUN --mount=type=cache,target=/usr/local/cargo/registry \
    --mount=type=cache,target=/src/target \
    cargo build --release --locked -p shoal-node --bin shoal --features jemalloc && \
    install -D target/release/shoal /out/bin/shoal

FROM base AS runtime
COPY --from=build /out /usr/local
