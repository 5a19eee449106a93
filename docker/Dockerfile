# CortexDB as an image: built by the official Rust image, run as a user of its own on a small Debian.
#
#   docker build -f docker/Dockerfile -t cortexdb .
#
# PROFILE=dev builds faster and runs several times slower.
ARG BUILD_IMAGE=rust:1.100-bookworm
ARG BASE_IMAGE=debian:bookworm-slim

FROM ${BUILD_IMAGE} AS build
ARG PROFILE=release
# What `cortexdb --version` names; the image is built without the repository.
ARG CORTEX_COMMIT
WORKDIR /src
COPY . .
RUN cargo build --locked -p cortex-gateway --profile "$PROFILE" \
    && cp "${CARGO_TARGET_DIR:-target}/$(if [ "$PROFILE" = dev ]; then echo debug; else echo "$PROFILE"; fi)/cortexdb" /cortexdb \
    && rm -rf target

FROM ${BASE_IMAGE}
# `cortexdb import postgres://...` runs pg_dump. S3, sync and traces over HTTPS need the root certificates.
RUN apt-get update \
    && apt-get install -y --no-install-recommends ca-certificates postgresql-client \
    && rm -rf /var/lib/apt/lists/*
RUN useradd --system --uid 10001 --user-group --home-dir /var/lib/cortexdb --shell /usr/sbin/nologin cortexdb \
    && install -d -o cortexdb -g cortexdb -m 0700 /var/lib/cortexdb /etc/cortexdb-certs
COPY --from=build /cortexdb /usr/local/bin/cortexdb
COPY docker/entrypoint.sh /usr/local/bin/entrypoint.sh

USER cortexdb
WORKDIR /var/lib/cortexdb
# A volume that is made here is the user's, not root's.
VOLUME /var/lib/cortexdb
# Inside a container everything but a listener on all addresses is out of reach. Meta and shards set their own ports.
ENV CORTEX_LISTEN=0.0.0.0:5432 CORTEX_DATA_DIR=/var/lib/cortexdb
EXPOSE 5432

HEALTHCHECK --interval=5s --timeout=5s --start-period=60s --retries=3 CMD ["cortexdb", "ready"]
STOPSIGNAL SIGTERM
ENTRYPOINT ["entrypoint.sh"]
CMD ["start"]
