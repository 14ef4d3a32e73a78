# Images of Shoal. `docker compose up --build` builds `runtime` from source. `prebuilt` takes the program from
# dist/shoal and the browser client from dist/web instead. It is placed before `build`, because Docker's classic
# builder runs all stages above the requested one.
ARG RUST_IMAGE=rust:1.95-bookworm
ARG NODE_IMAGE=node:24-bookworm-slim
ARG RUNTIME_IMAGE=debian:bookworm-slim

FROM ${RUNTIME_IMAGE} AS base
# With this date, `useradd` writes the same files on any day (scripts/release).
ARG SOURCE_DATE_EPOCH
RUN groupadd -g 10001 shoal && \
    useradd -u 10001 -g shoal -d /var/lib/shoal -s /usr/sbin/nologin shoal && \
    install -d -o shoal -g shoal -m 700 /var/lib/shoal /secret
USER 10001:10001
ENV SHOAL_DATA_DIR=/var/lib/shoal SHOAL_SECRET_FILE=/secret/cluster SHOAL_WEB_DIR=/usr/local/share/shoal/web
# Commands in the container store their sessions outside of the data volume, because that may be restored to an
# older state.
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
COPY dist/web /usr/local/share/shoal/web

FROM ${NODE_IMAGE} AS node

FROM ${RUST_IMAGE} AS build
COPY --from=node /usr/local/bin /usr/local/bin
COPY --from=node /usr/local/lib/node_modules /usr/local/lib/node_modules
WORKDIR /src
# Tools are installed first, so that this layer is reused when the sources change.
COPY scripts scripts
COPY client-wasm/npm/package.json client-wasm/npm/package-lock.json client-wasm/npm/
RUN scripts/setup wasm && scripts/setup client
COPY . .
RUN --mount=type=cache,target=/usr/local/cargo/registry \
    --mount=type=cache,target=/src/target \
    --mount=type=cache,target=/src/target-wasm \
    cargo build --release --locked --bin shoal --features otel && scripts/browser-client && \
    install -D target/release/shoal /out/bin/shoal && \
    install -d /out/share/shoal && cp -r client-wasm/npm/dist /out/share/shoal/web

FROM base AS runtime
COPY --from=build /out /usr/local
