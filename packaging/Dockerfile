# docker build -f packaging/Dockerfile -t kvorum .
FROM rust:1.95-bookworm AS build
RUN rustup component add llvm-tools
WORKDIR /kvorum
COPY . .
RUN --mount=type=cache,target=/usr/local/cargo/registry --mount=type=cache,target=/kvorum/target \
    scripts/release/dist \
    && strip -o /usr/bin/kvorum target/dist/kvorum \
    && install -d -m 0700 /data

FROM gcr.io/distroless/cc-debian12
COPY --from=build /usr/bin/kvorum /usr/bin/kvorum
COPY --from=build --chown=65532:65532 /data /data
USER 65532:65532
ENV KVORUM_DATA=/data KVORUM_RESP=0.0.0.0:6379 KVORUM_HTTP=0.0.0.0:8379
VOLUME /data
EXPOSE 6379 8379 7379
HEALTHCHECK --start-period=30s CMD ["/usr/bin/kvorum", "ready"]
ENTRYPOINT ["/usr/bin/kvorum"]
