# One static binary and a CA bundle. Built by deploy/build-image, which lays out the context:
#
#   root/    the binary, the CA bundle, /tmp, and /etc/switchyard: mount the directory of switchyard.toml there
#   state/   empty: becomes /var/lib/switchyard, owned by the user below
FROM scratch

COPY root /
COPY --chown=65532:65532 state /var/lib/switchyard
ENV PATH=/usr/local/bin

USER 65532:65532
VOLUME /var/lib/switchyard

# Components with and without TLS, peers, API, health and metrics, as in deploy/compose/.
EXPOSE 8887 8888 7371 7381 7391

# A node is healthy while it is in its cluster, and neither stopping nor drained. A connector is healthy
# while a node accepts it; the timeout lets it wait for nodes that do not respond.
HEALTHCHECK --interval=2s --timeout=20s --start-period=10s --retries=5 \
    CMD ["switchyard", "health", "--container", "--config", "/etc/switchyard/switchyard.toml"]

STOPSIGNAL SIGTERM
ENTRYPOINT ["switchyard"]
CMD ["serve", "--config", "/etc/switchyard/switchyard.toml"]
