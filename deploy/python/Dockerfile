# Penstock with Python, for plugins in that language (docs/guides/plugins.md). After "make image", run in the repository's root:
#
#   docker build -f deploy/python/Dockerfile -t penstock-python plugin/python
#
# The build context is the directory with your plugin. It lands in /usr/local/lib/penstock.
ARG PENSTOCK=penstock:latest
ARG BASE=debian:12-slim

FROM ${PENSTOCK} AS penstock

FROM ${BASE}
# Your own base image may have the packages already.
RUN /usr/bin/python3 -c 'import grpc, google.protobuf' 2>/dev/null || { \
      apt-get update && apt-get install -y --no-install-recommends python3-grpcio python3-protobuf && \
      rm -rf /var/lib/apt/lists/*; }

COPY --from=penstock /usr/local/bin/ /usr/local/bin/
COPY --from=penstock /etc/ssl/ /etc/ssl/
COPY --from=penstock --chown=65532:65532 /var/lib/ /var/lib/
COPY . /usr/local/lib/penstock/

# The rest is as in the main Dockerfile.
USER 65532:65532
VOLUME ["/var/lib/penstock", "/var/lib/penstock-dlq"]
EXPOSE 7070 7071 7072
HEALTHCHECK --interval=10s --timeout=5s --start-period=30s --retries=3 CMD ["/usr/local/bin/penstock", "health", "--timeout", "4s"]
ENTRYPOINT ["/usr/local/bin/penstock"]
CMD ["server", "--config", "/etc/penstock/penstock.yaml"]
