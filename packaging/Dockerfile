# docker build -f packaging/Dockerfile -t kvorum .
# docker build -f packaging/Dockerfile -t kvorum-redis --target redis .
FROM rust:1.100-bookworm AS build
RUN rustup component add llvm-tools && apt-get update && apt-get install -y busybox tzdata
WORKDIR /kvorum
COPY . .
RUN --mount=type=cache,target=/usr/local/cargo/registry --mount=type=cache,target=/kvorum/target \
    scripts/release/dist \
    && strip -o /usr/bin/kvorum target/dist/kvorum \
    && packaging/image/assemble redis /usr/bin/kvorum /images/redis \
    && packaging/image/assemble kvorum /usr/bin/kvorum /images/kvorum \
    && rmdir /images/*/data \
    && install -d -m 0700 /data

# Takes the place of the images of Redis and Valkey. As there, only the container's network protects a server without a password.
FROM scratch AS redis
COPY --from=build /images/redis /
COPY --from=build --chown=999:999 /data /data
ENV KVORUM_PROTECTED_MODE=no
WORKDIR /data
VOLUME /data
EXPOSE 6379
ENTRYPOINT ["/usr/bin/docker-entrypoint.sh"]
CMD ["redis-server"]

FROM scratch AS kvorum
COPY --from=build /images/kvorum /
COPY --from=build --chown=65532:65532 /data /data
USER 65532:65532
ENV KVORUM_DATA=/data KVORUM_RESP=0.0.0.0:6379 KVORUM_HTTP=0.0.0.0:8379
WORKDIR /data
VOLUME /data
EXPOSE 6379 8379 7379
HEALTHCHECK --start-period=30s CMD ["/usr/bin/kvorum", "ready"]
ENTRYPOINT ["/usr/bin/kvorum"]
